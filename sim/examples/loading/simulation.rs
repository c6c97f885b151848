//! Builds the simulation for a seed.

use ottla_sim::app::{Outcome, Simulation};

use crate::{
    checker::check,
    loader::load,
    marks,
    operator::operate,
    producer::write,
    setting::{LOADERS, LoaderFault, PARTITIONS, TOPIC},
    world::World,
};

pub(crate) fn simulation(seed: u64) -> Outcome {
    let world = World::new(seed);
    let (writer, operator) = (world.clone(), world.clone());
    let mut simulation = Simulation::new()
        .brokers(world.setting.brokers)
        .topic(TOPIC, PARTITIONS[0])
        .duration(world.setting.duration)
        .chaos(&world.setting.faults, world.setting.faults_every)
        .marks(marks::ALL)
        .process("writer", move |at| write(at, writer.clone()))
        .process("operator", move |at| operate(at, operator.clone()));
    for name in LOADERS {
        let loader = world.clone();
        simulation = simulation.process(name, move |at| load(at, name, loader.clone()));
    }
    for loader_fault in &world.setting.loader_faults {
        let LoaderFault {
            loader,
            fault,
            at,
            lasts,
        } = *loader_fault;
        simulation = simulation.fault(at, fault, loader, lasts);
    }
    simulation.run(seed, move || check(&world))
}
