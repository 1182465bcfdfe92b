//! Tests a cluster of real processes: the replacement of a node, HTTPS for operators, and copies of
//! a node's directory, which are rejected at start or at the first contact.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::support::{program, wait_until};
use harness::{Cluster, Output, Role, Topology};

/// The exit code of a server that rejects its configuration or its disks.
const SETUP_ERROR: i32 = 78;
const START_TIMEOUT: Duration = Duration::from_secs(60);

fn start_cluster(metas: usize, datanodes: usize, gateways: usize) -> Cluster {
    let topology = Topology { metas, datanodes, gateways };
    let mut cluster = Cluster::create(program(), tempfile::tempdir().unwrap(), topology).unwrap();
    cluster.start_all().unwrap();
    cluster
}

fn append(file: &Path, text: &str) {
    std::fs::write(file, std::fs::read_to_string(file).unwrap() + text).unwrap();
}

/// Writes the certificate of a cluster's CA to a file, and returns its path.
fn export_ca(cluster: &Cluster) -> PathBuf {
    let file = cluster.directory().join("ca.pem");
    let certificates = cluster.certificates(&cluster.nodes()[0].name).unwrap();
    std::fs::write(&file, certificates.authority).unwrap();
    file
}

/// Adds a node with another address and a copy of a running node's disk, like a machine that was
/// restored from a backup. Returns its name.
fn add_copy(cluster: &mut Cluster, original: &str) -> String {
    let twin = cluster.add(cluster.node(original).unwrap().role).unwrap();
    // The running node may rename a temporary file while it is being copied.
    wait_until("a whole copy", || {
        let _ = std::fs::remove_dir_all(cluster.data(&twin));
        let mut copy = Command::new("cp");
        copy.arg("-a").arg(cluster.data(original)).arg(cluster.data(&twin));
        copy.status().unwrap().success().then_some(())
    });
    twin
}

/// Starts a node that must exit with [`SETUP_ERROR`], and returns its output.
fn rejected_start(cluster: &mut Cluster, node: &str) -> String {
    let server = cluster.start(node).unwrap();
    let code = wait_until("the rejection", || server.exit_code());
    assert_eq!(code, SETUP_ERROR, "{}", server.read_log());
    server.read_log()
}

#[test]
fn lost_meta_node_is_replaced() {
    let mut cluster = start_cluster(3, 0, 1);
    let [first, second, lost]: [String; 3] = cluster.names(Role::Meta).try_into().unwrap();
    let gateway = cluster.names(Role::Gateway).remove(0);

    std::fs::write(cluster.directory().join("file"), vec![1; 1 << 20]).unwrap();
    cluster.run(&gateway, "mb s3://photos").good();
    cluster.run(&gateway, "cp file s3://photos/a").good();
    let located = cluster.run(&first, "admin where s3://photos/a").good();
    // There are only two if the container was opened before the third datanode had registered.
    let holders = [&first, &second, &lost].into_iter().filter(|node| located.contains(*node));
    assert!(holders.count() >= 2, "{located}");

    let error = cluster.run(&first, &format!("admin om remove-peer {lost}")).refused(3);
    assert!(error.contains("tolerate 0 failures instead of 1"), "{error}");

    cluster.run(&first, &format!("admin om transfer-leader --to {second}")).good();
    wait_until("the second leads", || {
        let group = cluster.run(&first, "admin om members").good();
        group.lines().any(|line| line.contains(&second) && line.contains("leads")).then_some(())
    });

    // The operator forgets the lost node and starts a new one. The voters follow.
    cluster.kill(&lost);
    wait_until("the lost datanode is dead", || {
        let list = cluster.run(&first, "disk list").out;
        list.lines().any(|line| line.contains(&lost) && line.contains("DEAD")).then_some(())
    });
    cluster.run(&first, &format!("node remove {lost}")).good();
    let new = cluster.add(Role::Meta).unwrap();
    cluster.start(&new).unwrap();

    let mut expected = [first.clone(), second.clone(), new.clone()];
    expected.sort();
    for group in ["om", "scm"] {
        wait_until("the new voter", || (cluster.voters(&first, group) == expected).then_some(()));
    }

    // If the object began with two replicas, the founder may still have the only complete one. The
    // list also has replicas that are still being copied from it.
    wait_until("a complete replica on a remaining node", || {
        let located = cluster.run(&first, "admin where s3://photos/a").good();
        let mut complete = located.lines().filter(|line| line.trim_end().ends_with(" good"));
        complete.any(|line| line.contains(&second) || line.contains(&new)).then_some(())
    });

    // The new node and the second are a majority, and admit a datanode without the founder.
    cluster.kill(&first);
    let fresh = cluster.add(Role::Datanode).unwrap();
    cluster.start(&fresh).unwrap();
    wait_until("the fresh datanode", || {
        let list = cluster.run(&new, "disk list").out;
        list.lines().any(|line| line.contains(&fresh) && line.contains(" live ")).then_some(())
    });
    assert_eq!(cluster.run(&gateway, "cat s3://photos/a").good().len(), 1 << 20);
}

#[test]
fn operators_port_speaks_https_by_the_clusters_certificates() {
    let cluster = start_cluster(1, 0, 0);
    let node = cluster.names(Role::Meta).remove(0);
    let status = |ca: &Path| {
        let mut command = program().command();
        command.args([
            "status",
            "--verbose",
            "--admin",
            &format!("https://{node}:9001"),
            "--cluster-file",
        ]);
        Output::of(command.arg(cluster.cluster_file(&node)).arg("--ca").arg(ca))
    };

    assert!(status(&export_ca(&cluster)).good().contains("1 voter"));
    let error = status(&export_ca(&start_cluster(1, 0, 0))).refused(6);
    assert!(error.contains("certificate"), "{error}");
}

#[test]
fn commands_reach_s3_over_https() {
    let other = start_cluster(1, 0, 0);
    let topology = Topology { metas: 1, datanodes: 0, gateways: 0 };
    let mut cluster = Cluster::create(program(), tempfile::tempdir().unwrap(), topology).unwrap();
    let node = cluster.names(Role::Meta).remove(0);
    let config = cluster.file(&node, "node.toml");
    std::fs::write(&config, "data_dir = \"data\"\n").unwrap();
    cluster.start_all().unwrap();

    // The node's own certificate is one that is valid for its address.
    let certificates = cluster.certificates(&node).unwrap();
    for (name, text) in [("s3.pem", certificates.certificate), ("s3.key", certificates.key)] {
        let file = cluster.file(&node, name);
        std::fs::write(&file, text).unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).unwrap();
    }
    append(&config, "[s3]\ncertificate = \"s3.pem\"\nkey = \"s3.key\"\n");
    cluster.kill(&node);
    cluster.start_all().unwrap();

    let run = |line: &str, ca: &Path| cluster.run(&node, &format!("{line} --ca {}", ca.display()));
    let ca = export_ca(&cluster);
    std::fs::write(cluster.directory().join("file"), vec![1; 1 << 20]).unwrap();
    for line in ["mb s3://photos", "cp file s3://photos/a", "cp s3://photos/a copy"] {
        run(line, &ca).good();
    }
    assert_eq!(std::fs::read(cluster.directory().join("copy")).unwrap(), vec![1; 1 << 20]);

    let error = run("stat s3://photos/a", &export_ca(&other)).refused(6);
    assert!(error.contains("is verified against") && error.contains("--ca PEM"), "{error}");

    let env =
        Output::of(program().command().args(["env", "--data-dir"]).arg(cluster.data(&node))).good();
    assert!(
        env.contains(&format!("https://{node}:9000")) && env.contains("AWS_SECRET_ACCESS_KEY="),
        "{env}"
    );
}

#[test]
fn datanode_from_a_copied_directory_does_not_displace_the_first() {
    let mut cluster = start_cluster(1, 1, 0);
    let [meta, datanode] = [Role::Meta, Role::Datanode].map(|role| cluster.names(role).remove(0));

    let twin = add_copy(&mut cluster, &datanode);
    let output = rejected_start(&mut cluster, &twin);
    assert!(output.contains("is already running at") && output.contains(&datanode), "{output}");

    let list = cluster.run(&meta, "disk list --json").good();
    assert!(list.contains(&format!("{datanode}:9002")) && !list.contains(&twin), "{list}");
}

#[test]
fn node_with_the_key_of_another_cluster_is_rejected() {
    let (mut cluster, other) = (start_cluster(1, 1, 0), start_cluster(1, 0, 0));
    let datanode = cluster.names(Role::Datanode).remove(0);
    cluster.kill(&datanode);

    let foreign = other.cluster_file(&other.nodes()[0].name);
    std::fs::copy(foreign, cluster.cluster_file(&datanode)).unwrap();
    let output = rejected_start(&mut cluster, &datanode);
    assert!(output.contains("belongs to another store"), "{output}");
}

#[test]
fn meta_node_from_a_copied_directory_is_rejected_beside_the_first() {
    let mut cluster = start_cluster(3, 0, 1);
    let original = cluster.names(Role::Meta).remove(1);
    let gateway = cluster.names(Role::Gateway).remove(0);
    cluster.run(&gateway, "mb s3://photos").good();

    // Without `--advertise` the copy keeps the original's address.
    let twin = add_copy(&mut cluster, &original);
    let mut server = program().command();
    server.arg("server").arg(cluster.data(&twin)).env_remove("HOME").env_remove("XDG_STATE_HOME");
    for flag in ["--s3-addr", "--admin-addr", "--console-addr"] {
        server.args([flag, "127.0.0.1:0"]);
    }
    // If a busy original does not respond within a second, the copy fails on its port instead.
    let error = wait_until("a start at which the original responds", || {
        let error = Output::of(&mut server).refused(SETUP_ERROR);
        (!error.contains("Address already in use")).then_some(error)
    });
    assert!(error.contains("is already running at") && error.contains(&original), "{error}");

    let output = rejected_start(&mut cluster, &twin);
    assert!(output.contains("is already running at") && output.contains(&original), "{output}");

    // The first node is unharmed and restarts immediately.
    cluster.kill(&original);
    cluster.start(&original).unwrap();
    cluster.wait_ready(&original, START_TIMEOUT).unwrap();
    cluster.run(&gateway, "mb s3://more").good();
}
