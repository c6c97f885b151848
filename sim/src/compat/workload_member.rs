//! Deprecated names of `workload::member`.

use crate::{
    event::Recorder,
    io::SimIo,
    random::SimRandom,
    workload::member::{GroupProgress, MemberPlan, Signals, run},
};

#[deprecated(note = "use `run`")]
#[doc(hidden)]
pub async fn take_part(
    io: SimIo,
    recorder: Recorder,
    plan: MemberPlan,
    progress: GroupProgress,
    random: SimRandom,
    signals: Signals,
) {
    run(io, recorder, plan, progress, random, signals).await;
}
