//! Runs the I/O conformance suite on the simulated backend, which must behave like the real one.
#![cfg(madsim)]
#![expect(clippy::unwrap_used, reason = "it is a test")]

use std::{future::Future, path::Path};

use madsim::runtime::Runtime;
use ottla_io::{
    Disk, Io,
    conformance::TestEnv,
    objects::{FolderStore, ObjectStore},
};
use ottla_sim::{io::SimIo, world::World};

fn run<C, F>(case: C)
where
    C: Fn(TestEnv<SimIo>) -> F,
    F: Future<Output = ()> + Send + 'static,
{
    for seed in 0..20 {
        Runtime::with_seed_and_config(seed, madsim::Config::default()).block_on(async {
            let world = World::new(seed, false);
            let node = world.add_node("broker", 1 << 30);
            let (io, peer) = (node.start(), world.add_node("client", 0).start());
            let folder = Path::new("/folder").to_owned();
            io.disk().create_dir_all(&folder).await.unwrap();
            case(TestEnv {
                io,
                peer,
                folder,
                address: node.address(),
            })
            .await;
        });
    }
}

ottla_io::conformance_suite!(run);

#[test]
fn first_object_of_a_folder_store_survives_a_power_loss() {
    for root in ["store", "a/b/store", "/a/b/store"] {
        for seed in 0..40 {
            Runtime::with_seed_and_config(seed, madsim::Config::default()).block_on(async {
                let world = World::new(seed, false);
                let node = world.add_node("broker", 1 << 30);
                let (io, directory) = (node.start(), Path::new(root).join("topic"));
                if seed % 2 == 0 {
                    io.disk().create_dir_all(&directory).await.unwrap();
                }
                let store = FolderStore::new(io, root.into());
                let mut writer = store.create("topic/object").await.unwrap();
                writer.write("records".into()).await.unwrap();
                writer.finish().await.unwrap();
                node.lose_power();
                let read = node.start().disk().read(&directory.join("object")).await;
                assert_eq!(read.ok(), Some("records".into()), "{root}, seed {seed}");
            });
        }
    }
}
