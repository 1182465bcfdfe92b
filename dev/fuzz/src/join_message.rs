//! The messages of a join: what a stranger can send to a node, and what a false node can answer.
//!
//! The sections of an input are damage and a message. Its length is filled in.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use serde_bytes::ByteArray;
use uuid::Uuid;
use wire::cluster::upgrade::ProgramVersion;
use wire::message_pack::encode;

use crate::input::{SEPARATOR, damage, split};

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let (proof, address, cluster) = (ByteArray::new([1_u8; 32]), "node1:9100", Uuid::nil());
    let (program, settings) = (ProgramVersion::own(), BTreeMap::from([("s3.region", "here")]));
    let (claim, node, roles) = (("id", 9), Uuid::max(), ["om", "datanode"]);
    let application =
        (claim, proof, "node1", address, 7, 1000, program, settings, cluster, node, roles, true);

    let (key, voters) = ("ab".repeat(32), BTreeMap::from([(address, "node1")]));
    let identity = format!(
        r#"{{"id":"{cluster}","key":"{key}","generation":1,"former_keys":["{key}"],
        "authority":["certificate","key"],"exposed_root":"ab","previous":["{key}",null],
        "next":{{"generation":2,"key":"{key}","authority":null,"exposed_root":"ab"}}}}"#
    );
    let grant = (identity, ("root", "secret", 1, ["digest"]), ("certificate", "key"), voters);
    let messages = [
        encode("Identify"),
        encode(&BTreeMap::from([("Join", application)])),
        encode(&(proof, BTreeMap::from([("Granted", grant)]))),
        encode(&(proof, "Empty")),
        encode(&(proof, BTreeMap::from([("Deferred", "why")]))),
        encode(&(proof, BTreeMap::from([("Refused", "why")]))),
    ];
    messages.map(|message| [vec![3, 0, 0], message].join(SEPARATOR)).into()
}

pub(crate) fn run(input: &[u8]) -> Result<()> {
    let [edits, message] = split(input);
    let mut stream = [&(message.len() as u32).to_be_bytes()[..], message].concat();
    damage(&mut stream, edits);
    ensure!(node::join::is_message(&stream), "it is no message");
    Ok(())
}
