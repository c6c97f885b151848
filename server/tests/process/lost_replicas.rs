//! Brokers that return without some of their records.

use std::{fs, path::PathBuf};

use crate::{
    broker::Process,
    founding::{BOTH, Hosts, wait},
};

const SEGMENT: &str = "data3/t-0/00000000000000000000.log";

impl Hosts {
    /// A controller with two more brokers, and the topic `t` on all three.
    fn trio(&self, more: &str) -> [Process; 3] {
        for (host, roles) in [(1, BOTH), (2, "broker"), (3, "broker")] {
            self.configure(host, roles, &[&self.static_voters(1), more]);
        }
        let nodes = [1, 2, 3].map(|host| self.start(host));
        // Broker 3 may register first.
        self.wait_until_healthy(2);
        self.create("t", 3);
        nodes
    }

    /// One node with the topic `t`.
    fn single(&self, has_quorum: bool) -> Process {
        self.configure(1, BOTH, &[&self.static_voters(1)]);
        if !has_quorum {
            let port = self.ports.clients;
            let file = format!("listeners=PLAINTEXT://127.0.0.1:{port}\nlog.dirs=data1\n");
            fs::write(self.path("1.properties"), file).unwrap();
        }
        let node = self.start(1);
        self.ask(1, "topic create t");
        node
    }

    /// What a command prints, with `input` as its standard input.
    fn output(&self, words: &str, input: &str) -> String {
        fs::write(self.path("input"), input).unwrap();
        let mut command = self.command(&format!("{words} -b 127.0.0.1:{}", self.ports.clients));
        command.stdin(fs::File::open(self.path("input")).unwrap());
        let output = command.output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }

    #[track_caller]
    fn assert_records(&self, expected: &str) {
        self.wait_until_healthy(1);
        let found = self.output("consume t --from-beginning --exit", "");
        assert!(found.starts_with(expected), "{found}");
    }

    #[track_caller]
    fn assert_health_reports(&self, problem: &str) {
        let health = || self.output("cluster health", "");
        assert!(wait(|| health().contains(problem)), "{}", health());
    }
}

#[test]
fn broker_with_a_wrong_disk_fetches_its_records_again_in_any_order_of_return() {
    let hosts = Hosts::new();
    let mut nodes = hosts.trio("min.insync.replicas=2");
    let mistakes: [&dyn Fn(); 5] = [
        &|| fs::remove_dir_all(hosts.path("data3/t-0")).unwrap(),
        &|| fs::remove_file(hosts.path(SEGMENT)).unwrap(),
        &|| fs::remove_file(hosts.path("data3/t-0/partition.metadata")).unwrap(),
        &|| fs::write(hosts.path("data3/ottla-journal"), "").unwrap(),
        &|| hosts.copy("backup", "data3"),
    ];
    let mut records = String::new();
    for (round, mistake) in mistakes.iter().cycle().take(10).enumerate() {
        hosts.output("produce t", &format!("{round}\n"));
        records += &format!("{round}\n");
        nodes.into_iter().for_each(Process::kill);
        if round == 0 {
            hosts.copy("data3", "backup");
        }
        mistake();
        nodes = [[1, 3, 2], [1, 2, 3]][round / 5].map(|host| hosts.start(host));
        hosts.assert_records(&records);
    }
}

#[test]
fn only_replica_stays_offline_until_its_directory_is_back_or_the_loss_is_accepted() {
    for has_quorum in [true, false] {
        let hosts = Hosts::new();
        let mut node = hosts.single(has_quorum);
        hosts.output("produce t", "kept\n");
        for is_put_back in [true, false] {
            node.terminate();
            fs::rename(hosts.path("data1/t-0"), hosts.path("aside")).unwrap();
            hosts.start(1).terminate();
            node = hosts.start(1);
            hosts.assert_health_reports("node 1 is missing records that it once had: t-0");
            if is_put_back {
                node.terminate();
                fs::rename(hosts.path("aside"), hosts.path("data1/t-0")).unwrap();
                node = hosts.start(1);
                hosts.assert_records("kept\n");
            }
        }
        hosts.ask(1, "partition elect --unclean --all");
        hosts.output("produce t", "new\n");
        hosts.assert_records("new\n");
    }
}

#[test]
fn only_replica_stays_offline_until_its_log_directory_is_back_or_the_loss_is_accepted() {
    for has_quorum in [true, false] {
        let hosts = Hosts::new();
        hosts.single(has_quorum).terminate();
        let one = fs::read_to_string(hosts.path("1.properties")).unwrap();
        let start = |dirs: &str| {
            fs::write(hosts.path("1.properties"), one.replace("data1", dirs)).unwrap();
            hosts.start(1)
        };
        let identity = fs::read_to_string(hosts.path("data1/meta.properties")).unwrap();
        let identity = identity.replace("directory.id=", "directory.id=c2Vjb25kIGRpcmVjdG9yeQ\n#");
        fs::create_dir(hosts.path("second")).unwrap();
        fs::write(hosts.path("second/meta.properties"), identity).unwrap();
        fs::rename(hosts.path("data1/t-0"), hosts.path("second/t-0")).unwrap();
        let mut node = start("data1,second");
        hosts.output("produce t", "kept\n");
        for _ in 0..2 {
            node.terminate();
            node = start("data1,second");
            hosts.assert_records("kept\n");
            node.terminate();
            start("data1").kill();
            node = start("data1");
            hosts.assert_health_reports("node 1 is missing records that it once had: t-0");
        }
        hosts.ask(1, "partition elect --unclean --all");
        hosts.output("produce t", "new\n");
        node.terminate();
        let _node = start("data1");
        hosts.assert_records("new\n");
    }
}

#[test]
fn only_replica_stays_offline_until_its_journal_is_back_or_the_loss_is_accepted() {
    for has_quorum in [true, false] {
        let hosts = Hosts::new();
        let (mut node, mut records) = (hosts.single(has_quorum), String::new());
        let (journal, aside) = (hosts.path("data1/ottla-journal"), hosts.path("aside"));
        for remedy in ["put back", "elect", "recover"] {
            for record in ["a\n", "b\n", "c\n"] {
                hosts.output("produce t", record);
                records += record;
            }
            node.kill();
            fs::rename(&journal, &aside).unwrap();
            node = hosts.start(1);
            hosts.assert_health_reports("node 1 is missing records that it once had: t-0");
            node.terminate();
            if remedy == "put back" {
                fs::rename(&aside, &journal).unwrap();
            } else if remedy == "recover" {
                let mut recover = hosts.command("storage recover -c 1.properties --accept-loss");
                assert!(recover.output().unwrap().status.success());
            }
            node = hosts.start(1);
            if remedy == "elect" {
                hosts.assert_health_reports("is missing records");
                hosts.ask(1, "partition elect --unclean --all");
            }
            hosts.assert_records(&records);
        }
        node.terminate();
        assert!(!hosts.path("data1/ottla-journal-needed").exists());
    }
}

/// Stops brokers 2 and 3, which have two records of `t`. Broker 3, the leader, loses them.
fn stop_and_lose_the_leaders_records(hosts: &Hosts) -> Process {
    let [first, second, third] = hosts.trio("log.segment.delete.delay.ms=0");
    hosts.ask(1, "partition reassign t:0=3,2");
    hosts.output("produce t", "one\n");
    hosts.output("produce t", "two\n");
    second.terminate();
    third.terminate();
    // Nothing shows the loss, and the clean shutdown marker is current.
    fs::remove_dir_all(hosts.path("data3/t-0")).unwrap();
    for name in ["recovery-point", "replication"] {
        fs::remove_file(hosts.data(3).join(format!("{name}-offset-checkpoint"))).unwrap();
    }
    fs::remove_file(hosts.path("data3/ottla-clean")).unwrap();
    first
}

/// The directories of `t-0` on a host, under any name.
fn directories(hosts: &Hosts, host: u8) -> Vec<PathBuf> {
    let entries = fs::read_dir(hosts.data(host)).unwrap().flatten();
    let own = entries.filter(|it| it.file_name().to_string_lossy().starts_with("t-0"));
    own.map(|it| it.path()).collect()
}

#[test]
fn replica_that_was_replaced_keeps_the_committed_records_that_the_leader_lacks() {
    let hosts = Hosts::new();
    let _first = stop_and_lose_the_leaders_records(&hosts);
    let _third = hosts.start(3);
    hosts.ask(1, "partition reassign t:0=3,1");
    let second = hosts.start(2);
    assert!(
        wait(|| second.errors().contains("may be their last copy")),
        "{}",
        second.errors()
    );
    second.terminate();
    let _second = hosts.start(2);
    hosts.wait_until_healthy(2);
    let [kept] = &directories(&hosts, 2)[..] else {
        panic!("{:?}", directories(&hosts, 2));
    };
    let segment = fs::read(kept.join("00000000000000000000.log")).unwrap();
    assert!(segment.windows(3).any(|it| it == b"one"));
}

#[test]
fn replica_that_was_replaced_is_deleted_once_a_leader_confirms_its_records() {
    let hosts = Hosts::new();
    let [_first, second, third] = hosts.trio("log.segment.delete.delay.ms=0");
    hosts.output("produce t", "one\n");
    second.terminate();
    hosts.ask(1, "partition reassign t:0=3");
    assert!(wait(|| directories(&hosts, 1).is_empty()));
    third.terminate();
    let second = hosts.start(2);
    assert!(wait(|| !hosts.path("data2/t-0").exists()));
    second.kill();
    let second = hosts.start(2);
    assert_eq!(directories(&hosts, 2).len(), 1);
    let _third = hosts.start(3);
    assert!(wait(|| directories(&hosts, 2).is_empty()));
    assert!(!second.errors().contains("last copy"));
    hosts.assert_records("one\n");
}

#[test]
fn follower_of_an_idle_partition_leaves_the_isr_when_it_stops_fetching() {
    let hosts = Hosts::new();
    let config = "replica.lag.time.max.ms=2000\nreplica.fetch.wait.max.ms=5\n\
                  broker.session.timeout.ms=600000";
    let [_first, _second, third] = hosts.trio(config);
    // Broker 1 becomes the leader.
    hosts.ask(1, "partition reassign t:0=1");
    hosts.ask(1, "partition reassign t:0=1,3");
    hosts.output("produce t", "one\n");
    let isr = || {
        let json = hosts.output("topic describe t --json", "");
        let json = json.replace(char::is_whitespace, "");
        let list = json.split("\"isr\":[").nth(1).unwrap_or_default();
        list.split(']').next().unwrap_or_default().to_owned()
    };
    // The session parks the partition within a few requests, which are shorter than this command.
    hosts.wait_until_healthy(3);
    third.freeze();
    assert!(wait(|| isr() == "1"), "{}", isr());
    third.resume();
    assert!(wait(|| isr().contains('3')), "{}", isr());
}

#[test]
fn followers_keep_committed_records_that_a_cleanly_elected_leader_lacks() {
    let hosts = Hosts::new();
    let _first = stop_and_lose_the_leaders_records(&hosts);
    let [third, _second] = [3, 2].map(|host| hosts.start(host));
    hosts.assert_health_reports("node 2 keeps committed records that the leader lacks: t-0");
    third.terminate();
    hosts.ask(1, "partition elect --unclean t:0");
    let _third = hosts.start(3);
    hosts.assert_records("one\ntwo\n");
}

#[test]
fn consumer_skips_a_missing_segment_of_the_only_replica_only_after_the_loss_is_accepted() {
    let hosts = Hosts::new();
    hosts.configure(1, BOTH, &[&hosts.static_voters(1), "log.roll.ms=1"]);
    let node = hosts.start(1);
    hosts.create("t", 1);
    for record in ["one\n", "two\n", "three\n"] {
        hosts.output("produce t", record);
    }
    node.terminate();
    for suffix in ["log", "index", "timeindex"] {
        fs::remove_file(hosts.path(&format!("data1/t-0/{:020}.{suffix}", 1))).unwrap();
    }
    let _node = hosts.start(1);
    hosts.assert_health_reports("node 1 is missing records that it once had: t-0");
    let found = hosts.output("consume t --from-beginning --exit", "");
    assert!(
        found.starts_with("one\n") && !found.contains("three"),
        "{found}"
    );
    hosts.ask(
        1,
        "topic alter t --config unclean.leader.election.enable=true",
    );
    hosts.assert_records("one\nthree\n");
}

#[test]
fn clean_shutdown_does_not_vouch_for_a_backup_that_was_copied_over_it() {
    let hosts = Hosts::new();
    let [_first, second, third] = hosts.trio("");
    hosts.ask(1, "partition reassign t:0=3,2");
    hosts.output("produce t", "one\n");
    third.kill();
    hosts.copy("data3", "backup");
    let third = hosts.start(3);
    hosts.wait_until_healthy(3);
    hosts.output("produce t", "two\n");
    second.kill();
    assert!(third.terminate().success());
    let paths = ["backup/.", "data3"].map(|name| hosts.path(name));
    assert!(
        std::process::Command::new("cp")
            .arg("-a")
            .args(paths)
            .status()
            .unwrap()
            .success()
    );
    let [third, _second] = [3, 2].map(|host| hosts.start(host));
    assert!(third.errors().contains("ignored the clean shutdown marker"));
    hosts.assert_records("one\ntwo\n");
}

#[test]
fn only_replica_with_the_files_of_another_partition_is_offline_until_they_are_swapped_back() {
    for has_quorum in [true, false] {
        let hosts = Hosts::new();
        let mut node = hosts.single(has_quorum);
        hosts.output("produce t", "kept\n");
        hosts.output("topic create u --partitions 1", "");
        hosts.output("produce u", "other\nrecords\n");
        for (file, fault) in [
            ("/partition.metadata", "damaged topic id"),
            ("", "another partition's files"),
        ] {
            let swap = || {
                let [t, u] = ["t", "u"].map(|it| hosts.path(&format!("data1/{it}-0{file}")));
                let aside = hosts.path("aside");
                for (from, to) in [(&t, &aside), (&u, &t), (&aside, &u)] {
                    fs::rename(from, to).unwrap();
                }
            };
            node.kill();
            swap();
            hosts.start(1).terminate();
            node = hosts.start(1);
            hosts.assert_health_reports("t-0");
            assert!(wait(|| node.errors().contains(fault)), "{}", node.errors());
            node.terminate();
            swap();
            node = hosts.start(1);
            hosts.assert_records("kept\n");
        }
    }
}
