//! Tests the operators' commands against a server with all roles: tables, JSON, refusals and exit
//! codes.

use crate::support::{program, wait_until};
use harness::{Output, Server};

fn start_server() -> Server {
    Server::start(&program(), tempfile::tempdir().unwrap(), None).unwrap()
}

/// Replaces numbers, sizes, ages and ids by `#`, and runs of blanks by one, so that the text is the
/// same in every run.
fn stable(text: &str) -> String {
    let mut out = String::new();
    for line in text.lines() {
        let words = line.split_whitespace().map(|word| {
            let is_id =
                word.len() >= 8 && word.chars().all(|c| c.is_ascii_hexdigit() || "-.".contains(c));
            if is_id || word.starts_with(|c: char| c.is_ascii_digit()) { "#" } else { word }
        });
        out.push_str(&words.collect::<Vec<_>>().join(" "));
        out.push('\n');
    }
    out
}

#[test]
fn every_noun_answers_with_a_table_and_with_json() {
    let server = start_server();
    std::fs::write(server.directory().join("file"), vec![7; 3 << 20]).unwrap();
    server.run("mb s3://photos").good();
    server.run("cp file s3://photos/a/b").good();

    let status = stable(&server.run("status").good());
    // The disk belongs to the test machine, so it may be full without any fault of this program.
    let is_disk_full = status.contains("WARNING: Disk") && status.matches("WARNING").count() == 1;
    assert!(
        is_disk_full || status.starts_with("Health: Healthy\nRedundancy: No redundancy"),
        "{status}"
    );
    assert!(status.contains("\nNodes: # of # online\nDisks: # of # online\n"), "{status}");

    let status = stable(&server.run("status --verbose").good());
    let glance = "om # voter, replica # leads, term #\nscm # voter, replica # leads, term #\n\
                  om state ";
    assert!(status.contains(glance) && status.contains("\ndatanodes # of # live;"), "{status}");
    assert_eq!(server.run("status --check").code, if is_disk_full { 10 } else { 0 });

    for (line, head) in [
        ("admin om show", "volumes #\nbuckets #\nobjects # # MiB\nreplication # datanode\n"),
        ("admin om members", "RAFT ID NODE ADDRESS ROLE HEALTH BEHIND\n# replica #"),
        ("admin scm show", "containers # open, # closing, # closed, # deleting\n"),
        ("admin scm members", "RAFT ID NODE ADDRESS ROLE HEALTH BEHIND\n"),
        (
            "disk list",
            "DISK ID RACK HEARTBEAT STATE HEALTH FREE TOTAL CONTAINERS TO DRAIN\nnode1 # live in \
             service good #",
        ),
        ("node show node1", "name node1\nid -\naddress -\n"),
        ("admin container list", "ID STATE REPLICAS USED OPENED HEALTH DATANODES\n# open # of # #"),
        ("admin container show 1", "container #\nstate open\nhealth healthy\nreplicas # of #\n"),
        ("admin container keys 1", "BLOCK SIZE STATE BUCKET KEY\n# # MiB live photos a/b\n"),
        ("admin pipeline list", "ID REPLICAS DATANODES OPEN CONTAINERS\n# # of # node1 #\n"),
        (
            "admin repair",
            "missing # containers: no intact replica can be reached\nunder-replicated # \
             containers\n",
        ),
        ("admin where s3://photos/a/b", "object s3://photos/a/b\nsize # MiB\netag"),
        ("volume list", "VOLUME OWNER BUCKETS QUOTA USED QUOTA CREATED\ns3v"),
        ("bucket list --volume /s3v", "BUCKET ACCOUNT OBJECTS USED QUOTA NOTE\nphotos"),
        ("ls -r s3://photos", "# # UTC # MiB a/b\n"),
        ("stat s3://photos/a/b", "object s3://photos/a/b\nsize # MiB\n"),
    ] {
        let text = server.run(line).good();
        assert!(stable(&text).starts_with(head), "{line}:\n{text}");
        assert!(text.lines().all(|line| line.chars().count() <= 120), "{line}:\n{text}");
        let json = server.run(&format!("{line} --json")).json();
        assert!(json.is_object() || json.is_array(), "{line}");
    }

    assert_eq!(server.run("status --json").json()["om"]["keys"], 1);
    let located = server.run("admin where s3://photos/a/b --json").json();
    assert_eq!(located["blocks"][0]["replicas"][0]["node"], "node1");
    assert_eq!(located["blocks"][0]["health"][0], "healthy");

    let unrelated = server.directory().join("copy.part");
    std::fs::write(&unrelated, "the user's").unwrap();
    server.run("cp s3://photos/a/b copy").good();
    assert_eq!(std::fs::read(&unrelated).unwrap(), b"the user's");
    assert_eq!(std::fs::read(server.directory().join("copy")).unwrap(), vec![7; 3 << 20]);

    server.run("admin container close 1").good();
    wait_until("a sealed container", || {
        let shown = server.run("admin container show 1").good();
        (shown.contains("closed") && shown.contains("sealed")).then_some(())
    });

    server.run("admin om set-replication three --bucket photos").refused(3);
    server.run("admin om set-replication one --bucket s3://photos").good();
    assert!(server.run("bucket show /s3v/photos").good().contains("1 datanode"));
    server.run("admin om set-replication default --bucket photos").good();
    server.run("admin om transfer-leader --to 1").good();

    server.run("rm s3://photos/a/b").good();
    server.run("bucket delete /s3v/photos").good();
}

#[test]
fn namespace_has_owners_bounds_and_links() {
    let server = start_server();
    std::fs::write(server.directory().join("small"), "x").unwrap();
    std::fs::write(server.directory().join("large"), vec![0; 2 << 20]).unwrap();

    server.run("volume create /sales --owner ann --bytes 1GiB --buckets 1").good();
    let volume = server.run("volume show sales").good();
    assert!(
        volume.contains("ann")
            && volume.contains("0 of 1\n")
            && volume.contains("0 B of 1.0 GiB\n"),
        "{volume}"
    );
    server.run("volume set-owner /sales bob").good();
    assert!(server.run("volume list --owner ann").good().starts_with("none"));
    assert!(server.run("volume list --owner bob").good().contains("\nsales "));

    server.run("bucket create /sales/q1-2026").good();
    server.run("bucket quota /sales/q1-2026 --bytes 1MiB --objects 1").good();
    let error = server.run("bucket create /sales/q2-2026").refused(3);
    assert!(error.contains("volume sales"), "{error}");

    let link = server.run("bucket link /sales/q1-2026 s3://first-quarter").good();
    assert!(link.contains("link to") && link.contains("/sales/q1-2026"), "{link}");
    server.run("cp small s3://first-quarter/a").good();
    assert!(server.run("cp small s3://first-quarter/b").code != 0, "the bucket takes one key");

    server.run("bucket quota s3://first-quarter --objects 5").good();
    server.run("cp small s3://first-quarter/b").good();
    assert!(server.run("cp large s3://first-quarter/c").code != 0, "the bucket takes 1 MiB");

    server.run("bucket quota /sales/q1-2026 --clear --objects 5").good();
    server.run("cp large s3://first-quarter/c").good();
    let bucket = server.run("bucket show /sales/q1-2026").good();
    assert!(bucket.contains("3 of 5\n") && bucket.contains("2.0 MiB, no quota\n"), "{bucket}");
    assert_eq!(server.run("cat s3://first-quarter/a").good(), "x");

    server.run("volume delete /sales").refused(3);
    server.run("bucket delete /sales/q1-2026").refused(3);
    server.run("volume show /none").refused(4);
    server.run("bucket show /s3v/none").refused(4);
    server.run("bucket list --volume /none").refused(4);
    server.run("stat s3://first-quarter/none").refused(4);
    server.run("volume delete /s3v").refused(1);
    server.run("bucket delete /s3v/first-quarter").good();
    assert!(
        server.run("bucket show /sales/q1-2026").good().contains("3 of 5"),
        "a link is not its source"
    );
}

#[test]
fn what_would_lose_data_is_refused_and_says_what() {
    let server = start_server();
    std::fs::write(server.directory().join("file"), "x").unwrap();
    server.run("mb s3://photos").good();
    server.run("cp file s3://photos/only-here").good();

    let error = server.run("disk drain node1").refused(3);
    assert!(error.contains("1 container (1)") && error.contains("0 other datanodes"), "{error}");
    let error = server.run("disk remove node1").refused(3);
    assert!(error.contains("neither dead nor drained"), "{error}");
    assert!(
        error.contains("Nowhere else: 1 container (1), with 1 object:\n  photos/only-here"),
        "{error}"
    );

    for service in ["om", "scm"] {
        let error = server.run(&format!("admin {service} remove-peer 1")).refused(3);
        assert!(error.contains("last voter"), "{error}");
        let error = server.run(&format!("admin {service} remove-peer 1 --force")).refused(3);
        assert!(error.contains("last voter"), "{error}");
        let error = server.run(&format!("admin {service} remove-peer node9")).refused(1);
        assert!(error.contains("it has replica 1 (1)"), "{error}");
    }

    server.run("node show node9").refused(4);
    server.run("admin container show 99").refused(4);
    server.run("admin container keys 99").refused(4);
    server.run("admin where s3://photos/none").refused(4);
    server.run("admin where photos/none").refused(2);
    server.run("admin container list --health sick").refused(1);
    server.run("admin container list --state odd").refused(1);
    server.run("admin sing").refused(2);

    assert_eq!(server.run("cat s3://photos/only-here").good(), "x");
}

#[test]
fn a_missing_cluster_file_is_written_anew_for_the_data_that_is_there() {
    let server = start_server();
    assert!(
        !server.process.read_log().contains("clock"),
        "there are no peers: {}",
        server.process.read_log()
    );

    std::fs::write(server.directory().join("file"), "kept").unwrap();
    server.run("mb s3://photos").good();
    server.run("cp file s3://photos/a").good();
    let id = |data: &std::path::Path| {
        let text = std::fs::read_to_string(data.join("cluster.json")).unwrap();
        serde_json::from_str::<serde_json::Value>(&text).unwrap()["id"].clone()
    };
    let before = id(&server.directory().join("data"));

    let server =
        server.restart(|data| std::fs::remove_file(data.join("cluster.json")).unwrap()).unwrap();
    let data = server.directory().join("data");
    assert_eq!(id(&data), before);
    assert_eq!(server.run("cat s3://photos/a").good(), "kept");

    // If the file belongs to another directory, the message names it as the cause.
    let other = tempfile::tempdir().unwrap();
    std::fs::rename(data.join("om"), other.path().join("om")).unwrap();
    let address = ["--s3-addr", "127.0.0.1:0", "--admin-addr", "127.0.0.1:0"];
    let foreign = format!(
        "{{\"id\":\"11111111-1111-1111-1111-111111111111\",\"key\":\"{}\"}}",
        "00".repeat(32)
    );
    std::fs::write(other.path().join("cluster.json"), foreign).unwrap();
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    std::fs::set_permissions(other.path().join("cluster.json"), private).unwrap();

    let error =
        Output::of(program().command().arg("server").arg(other.path()).args(address)).refused(78);
    assert!(error.contains("cluster.json away and start again"), "{error}");
}

#[test]
fn who_is_not_let_in_or_finds_nobody_can_tell_by_the_exit_code() {
    let server = start_server();
    let other = server.directory().join("other.json");
    let identity = std::fs::read_to_string(server.directory().join("data/cluster.json")).unwrap();
    let id = serde_json::from_str::<serde_json::Value>(&identity).unwrap()["id"]
        .as_str()
        .unwrap()
        .to_owned();
    let forged = format!("{{\"id\":\"{id}\",\"key\":\"{}\"}}", "00".repeat(32));
    std::fs::write(&other, forged).unwrap();
    let error = server.run(&format!("status --cluster-file {}", other.display())).refused(5);
    assert!(error.contains("check the cluster key"), "{error}");

    std::fs::write(&other, identity.replace(&id, "11111111-1111-1111-1111-111111111111")).unwrap();
    let error = server.run(&format!("volume list --cluster-file {}", other.display())).refused(5);
    assert!(error.contains("another cluster"), "{error}");

    let nobody = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let error = server.run(&format!("status --admin http://{nobody}")).refused(6);
    assert!(error.contains("Check that the node is running"), "{error}");

    // The kernel accepts connections for a stopped process, but nothing answers.
    let stopped = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = stopped.local_addr().unwrap();
    let error = server.run(&format!("status --admin http://{address}")).refused(6);
    assert!(error.contains(&format!("no response from http://{address}")), "{error}");

    let error =
        Output::of(program().command().current_dir(server.directory()).args(["status"])).refused(2);
    assert!(error.contains("--config node.toml"), "{error}");
    let error = server.run("status --admin ftp://x").refused(2);
    assert!(error.contains("must start with http://"), "{error}");
}
