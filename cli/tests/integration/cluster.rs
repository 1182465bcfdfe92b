//! Tests a cluster of real processes with fixed voters: members that come and go, HTTPS for
//! operators, and mistakes in configurations, which are refused at start or at the first contact.

use std::path::Path;

use crate::support::{program, wait_until};
use harness::{Cluster, Output, free_hosts};

/// Makes the files of a cluster and returns it with the names of its nodes. Each node has its own
/// address, so that names read like those of hosts. `arguments` go to `Cluster::init`.
fn init_cluster(nodes: usize, arguments: &[&str]) -> (Cluster, Vec<String>) {
    let hosts = free_hosts(nodes);
    let list = hosts.join(",");
    let arguments = [&["--hosts", &list], arguments].concat();
    (Cluster::init(program(), tempfile::tempdir().unwrap(), &arguments).unwrap(), hosts)
}

fn start_all(cluster: &mut Cluster, hosts: &[String]) {
    for host in hosts {
        cluster.start(host).unwrap();
    }
    for host in hosts {
        cluster.wait_started(host).unwrap();
    }
}

/// Replaces `from` in a file, which must contain it.
fn edit(file: &Path, from: &str, to: &str) {
    let text = std::fs::read_to_string(file).unwrap();
    assert!(text.contains(from), "{from:?} is not in {text}");
    std::fs::write(file, text.replace(from, to)).unwrap();
}

fn members(cluster: &Cluster, node: &str, service: &str) -> Vec<(String, String)> {
    let group = cluster.run(node, &format!("admin {service} members --json")).json();
    let member = |member: &serde_json::Value| {
        let text = |pointer: &str| member.pointer(pointer).unwrap().as_str().unwrap().to_owned();
        (text("/member/node"), text("/role"))
    };
    group["members"].as_array().unwrap().iter().map(member).collect()
}

#[test]
fn lost_meta_node_is_replaced() {
    let (mut cluster, hosts) = init_cluster(3, &[]);
    start_all(&mut cluster, &hosts);
    let [first, second, lost] = [0, 1, 2].map(|index| hosts[index].clone());
    wait_until("three datanodes", || {
        let list = cluster.run(&first, "admin datanode list").out;
        (list.matches(" live ").count() == 3).then_some(())
    });

    std::fs::write(cluster.directory().join("file"), vec![1; 1 << 20]).unwrap();
    cluster.run(&first, "mb s3://photos").good();
    cluster.run(&first, "cp file s3://photos/a").good();
    let located = cluster.run(&first, "admin where s3://photos/a").good();
    // There are only two if the container was opened before the third datanode had registered.
    assert!(hosts.iter().filter(|host| located.contains(*host)).count() >= 2, "{located}");

    let error = cluster.run(&first, &format!("admin om remove-peer {lost}")).refused(3);
    assert!(error.contains("survive 0 failures, not 1"), "{error}");

    cluster.run(&first, &format!("admin om transfer-leader --to {second}")).good();
    wait_until("the second leads", || {
        let group = cluster.run(&first, "admin om members").good();
        group.lines().any(|line| line.contains(&second) && line.contains("leads")).then_some(())
    });

    // The file of a first voter, or of another cluster, does not describe a node that waits to be
    // added.
    let of_first = cluster.file(&second, "node.toml");
    let error =
        cluster.run(&first, &format!("admin om add-peer {}", of_first.display())).refused(1);
    assert!(error.contains("one of the first voters"), "{error}");
    let (other, other_hosts) = init_cluster(1, &[]);
    let of_other = other.file(&other_hosts[0], "node.toml");
    let error =
        cluster.run(&first, &format!("admin om add-peer {}", of_other.display())).refused(1);
    assert!(error.contains("is of cluster"), "{error}");

    cluster.kill(&lost);
    std::fs::remove_dir_all(cluster.file(&lost, "data")).unwrap();

    let roles = "om,scm,datanode,gateway,admin";
    cluster.add(&["--name", "new", "--host", &lost, "--roles", roles]).unwrap();
    cluster.start("new").unwrap();
    for service in ["scm", "om"] {
        let output =
            cluster.run(&first, &format!("admin {service} add-peer cluster/new/node.toml"));
        let progress = output.err.clone();
        output.good();
        assert!(progress.contains(&format!("{service}: new (raft id 4): votes")), "{progress}");
    }
    for service in ["scm", "om"] {
        cluster.run(&first, &format!("admin {service} remove-peer {lost}")).good();
    }

    let voter = |node: &str| (node.to_owned(), "voter".to_owned());
    for service in ["om", "scm"] {
        assert_eq!(
            members(&cluster, &first, service),
            [voter(&first), voter(&second), voter("new")]
        );
    }

    // Repeated, the command finds that all is done.
    cluster.run(&first, "admin om add-peer cluster/new/node.toml").good();
    cluster.wait_started("new").unwrap();

    wait_until("the wiped datanode is dead", || {
        cluster.run(&first, "admin datanode list").good().contains("DEAD").then_some(())
    });
    cluster.run(&first, &format!("admin datanode forget {lost}")).good();
    assert_eq!(cluster.run(&first, "cat s3://photos/a").good().len(), 1 << 20);

    // Nodes remember members that were added, so the new node and a follower go on without the
    // first.
    wait_until("contacts", || {
        let text =
            std::fs::read_to_string(cluster.file("new", "contacts.json")).unwrap_or_default();
        text.contains(&second).then_some(())
    });

    cluster.kill(&first);
    wait_until("a leader without the first", || {
        let output = cluster.run("new", "admin om members");
        (output.code == 0 && output.out.contains("leads")).then_some(())
    });

    // The file of a fresh datanode names only the new node, which is enough to find the group.
    let fresh = free_hosts(1).remove(0);
    let (roles, gone) = ("datanode,admin", format!("{first},{second}"));
    cluster.add(&["--name", &fresh, "--host", &fresh, "--roles", roles, "--gone", &gone]).unwrap();
    let config = std::fs::read_to_string(cluster.file(&fresh, "node.toml")).unwrap();
    assert!(config.contains("[[meta]]\nname = \"new\"") && !config.contains(&second), "{config}");

    cluster.start(&fresh).unwrap();
    cluster.wait_started(&fresh).unwrap();
    let list = cluster.run("new", "admin datanode list").good();
    assert!(list.lines().any(|line| line.contains(&fresh) && line.contains(" live ")), "{list}");
}

#[test]
fn operators_port_speaks_https_by_the_clusters_certificates() {
    let (mut cluster, hosts) = init_cluster(1, &["--tls"]);
    let node = hosts[0].clone();

    edit(
        &cluster.file(&node, "node.toml"),
        "[admin]\n",
        "[admin]\ncertificate = \"node.pem\"\nkey = \"node.key\"\n",
    );
    edit(
        &cluster.file(&node, "node.toml"),
        "[s3]\n",
        "[s3]\ncertificate = \"node.pem\"\nkey = \"node.key\"\n",
    );

    start_all(&mut cluster, &hosts);
    let url = format!("https://{node}:9001");
    let endpoints = std::fs::read_to_string(cluster.file(&node, "data/endpoints.json")).unwrap();
    assert!(endpoints.contains(&url), "{endpoints}");
    assert!(cluster.run(&node, "status").good().contains("1 voter"));

    // The address alone is enough, because the authority lies beside the cluster's file. Another
    // authority is refused.
    let by_address = |ca: Option<&Path>| {
        let mut command = program().command();
        command
            .args(["status", "--admin", &url, "--cluster-file"])
            .arg(cluster.file(&node, "cluster.json"));
        ca.map(|ca| command.arg("--ca").arg(ca));
        Output::of(&mut command)
    };
    by_address(None).good();
    let (other, other_hosts) = init_cluster(1, &[]);
    let stranger = other.file(&other_hosts[0], "ca.pem");
    let error = by_address(Some(&stranger)).refused(6);
    assert!(error.contains("certificate"), "{error}");

    // S3 speaks HTTPS as well.
    assert!(endpoints.contains(&format!("https://{node}:9000")), "{endpoints}");
    std::fs::write(cluster.directory().join("file"), vec![1; 1 << 20]).unwrap();
    cluster.run(&node, "mb s3://photos").good();
    cluster.run(&node, "cp file s3://photos/a").good();
    cluster.run(&node, "cp s3://photos/a copy").good();
    assert_eq!(std::fs::read(cluster.directory().join("copy")).unwrap(), vec![1; 1 << 20]);

    let line = format!("stat s3://photos/a --ca {}", stranger.display());
    let error = cluster.run(&node, &line).refused(6);
    assert!(error.contains("is checked by") && error.contains("--ca PEM"), "{error}");

    // `env` finds the credentials, which lie beside the configuration.
    let env = Output::of(program().command().arg("env").arg(cluster.file(&node, "data"))).good();
    assert!(
        env.contains(&format!("https://{node}:9000")) && env.contains("AWS_SECRET_ACCESS_KEY="),
        "{env}"
    );
}

#[test]
fn mistakes_in_a_configuration_are_refused_with_what_to_do() {
    let datanode = free_hosts(1).remove(0);
    let (mut cluster, hosts) = init_cluster(1, &["--datanodes", &datanode]);
    let node = hosts[0].clone();
    start_all(&mut cluster, &hosts);

    // A copy of a running node's directory is refused, because another process holds its place.
    let copy = cluster.directory().join("cluster/copy");
    std::fs::create_dir(&copy).unwrap();
    for name in ["node.toml", "cluster.json", "credentials.json", "ca.pem", "node.pem", "node.key"]
    {
        std::fs::copy(cluster.file(&node, name), copy.join(name)).unwrap();
    }

    let refused = |cluster: &mut Cluster, node: &str| {
        let server = cluster.start(node).unwrap();
        let code = wait_until("the refusal", || server.exit_code());
        assert_eq!(code, 78, "{}", server.read_log());
        let output = server.read_log();
        cluster.kill(node);
        output
    };

    edit(
        &copy.join("node.toml"),
        &format!("address = \"{node}:9001\""),
        "address = \"127.0.0.1:0\"",
    );
    edit(
        &copy.join("node.toml"),
        &format!("address = \"{node}:9000\""),
        "address = \"127.0.0.1:0\"",
    );
    let output = refused(&mut cluster, "copy");
    assert!(
        output.contains("a node answers at") && output.contains("Stop one of the two"),
        "{output}"
    );

    // The key file is that of another cluster.
    let (other, other_hosts) = init_cluster(1, &[]);
    let own = std::fs::read(cluster.file(&datanode, "cluster.json")).unwrap();
    std::fs::copy(
        other.file(&other_hosts[0], "cluster.json"),
        cluster.file(&datanode, "cluster.json"),
    )
    .unwrap();
    let output = refused(&mut cluster, &datanode);
    assert!(output.contains("files of two clusters were mixed"), "{output}");

    // Without the id in the configuration, the mistake is found at the first contact.
    let config = cluster.file(&datanode, "node.toml");
    let before = std::fs::read_to_string(&config).unwrap();
    let id_line = before.lines().find(|line| line.starts_with("id = ")).unwrap().to_owned();
    edit(&config, &id_line, "");
    let log = cluster.start(&datanode).unwrap().log.clone();
    wait_until("a refusal at the first contact", || {
        let output = std::fs::read_to_string(&log).unwrap();
        let is_refused = output.contains("does the configuration name nodes of two clusters?");
        (is_refused && output.contains("disk formatted")).then_some(())
    });
    cluster.kill(&datanode);

    std::fs::write(cluster.file(&datanode, "cluster.json"), own).unwrap();
    // By now its disk has been formatted for the other cluster, so it is refused.
    std::fs::write(&config, &before).unwrap();
    let output = refused(&mut cluster, &datanode);
    assert!(output.contains("belongs to cluster"), "{output}");
    std::fs::remove_dir_all(cluster.file(&datanode, "data")).unwrap();

    // Nothing answers at the address of the peer. The log must name that address.
    edit(&config, &format!("address = \"{node}:9002\""), "address = \"127.0.0.1:1\"");
    let log = cluster.start(&datanode).unwrap().log.clone();
    let waits = wait_until("a node that waits", || {
        let output = std::fs::read_to_string(&log).unwrap();
        output.contains("127.0.0.1:1").then_some(output)
    });
    assert!(!waits.contains("panicked"), "{waits}");
    cluster.kill(&datanode);

    // If a datanode's disks are copied, the datanode that already runs stays in the cluster.
    std::fs::write(&config, &before).unwrap();
    cluster.start(&datanode).unwrap();
    cluster.wait_started(&datanode).unwrap();
    let twin = free_hosts(1).remove(0);
    let twin_dir = cluster.directory().join("cluster/twin");
    // The running node may rename a temporary file while it is being copied.
    wait_until("a whole copy", || {
        let _ = std::fs::remove_dir_all(&twin_dir);
        let mut copy = std::process::Command::new("cp");
        copy.arg("-r").arg(cluster.file(&datanode, "")).arg(&twin_dir);
        copy.status().unwrap().success().then_some(())
    });
    edit(&twin_dir.join("node.toml"), &datanode, &twin);
    let _ = std::fs::remove_file(twin_dir.join("data/endpoints.json"));

    let log = cluster.start("twin").unwrap().log.clone();
    wait_until("the twin's refusal", || {
        let output = std::fs::read_to_string(&log).unwrap();
        output.contains("if disks were copied, wipe the copy").then_some(())
    });
    let list = cluster.run(&node, "admin datanode list").good();
    assert!(list.contains(&datanode) && list.contains(" live "), "{list}");
}

#[test]
fn meta_node_from_a_copied_directory_is_refused_beside_the_first() {
    let (mut cluster, hosts) = init_cluster(3, &[]);
    start_all(&mut cluster, &hosts);
    let [first, original] = [0, 1].map(|index| hosts[index].clone());
    cluster.run(&first, "mb s3://photos").good();

    // The copy has another name and address, like a machine restored from a backup.
    let twin = free_hosts(1).remove(0);
    let twin_dir = cluster.directory().join("cluster/twin");
    let copied = std::process::Command::new("cp")
        .arg("-r")
        .arg(cluster.file(&original, ""))
        .arg(&twin_dir)
        .status();
    assert!(copied.unwrap().success());
    edit(&twin_dir.join("node.toml"), &original, &twin);
    let _ = std::fs::remove_file(twin_dir.join("data/endpoints.json"));

    let server = cluster.start("twin").unwrap();
    assert_eq!(wait_until("its end", || server.exit_code()), 78);
    let output = server.read_log();
    assert!(output.contains("already runs") && output.contains(&original), "{output}");

    // The first node is unharmed and restarts at once.
    cluster.kill(&original);
    std::fs::remove_file(cluster.file(&original, "data/endpoints.json")).unwrap();
    cluster.start(&original).unwrap();
    cluster.wait_started(&original).unwrap();
    cluster.run(&original, "mb s3://more").good();
}
