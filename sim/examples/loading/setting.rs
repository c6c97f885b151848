//! How the world of a seed is set up.

use std::time::Duration;

use ottla_client::load::Layout;
use ottla_sim::{app::FaultKind, random::SimRandom};

use crate::world::LOADERS;

/// What the clocks of those who read the folders are ahead of UTC.
pub(crate) const UTC_OFFSET_MS: i64 = 90 * 60_000;

/// What a seed draws before anything runs.
#[derive(Clone, Debug)]
pub(crate) struct Setting {
    pub(crate) brokers: u32,
    /// Whether one loader alone loads, into a folder of its own disk.
    pub(crate) local_store: bool,
    pub(crate) layout: Layout,
    /// Whether the loaders share the partitions, as members of a group.
    pub(crate) shared: bool,
    /// Whether loads go on while the topic is written.
    pub(crate) follow: bool,
    /// Partitions that such a load may have open at once: with fewer than there are they take turns.
    pub(crate) parallel: usize,
    /// Whether the loaders keep a table over the files.
    pub(crate) table: bool,
    /// Whether the topic's directory starts at format version 1.
    pub(crate) format_1: bool,
    /// Whether records may be deleted that nobody has loaded. Loads pass over them then, and stop there else.
    pub(crate) skip_gaps: bool,
    pub(crate) file_bytes: u64,
    /// Records of a poll: a range is of one, or of many.
    pub(crate) poll_records: usize,
    /// What befalls brokers and all others.
    pub(crate) faults: Vec<FaultKind>,
    /// About how often something does.
    pub(crate) faults_every: Duration,
    /// What befalls loaders beside that.
    pub(crate) loader_faults: Vec<LoaderFault>,
    pub(crate) duration: Duration,
    /// How long the writer rests between two records.
    pub(crate) pause: Duration,
}

/// A fault of a loader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LoaderFault {
    pub(crate) loader: &'static str,
    pub(crate) fault: FaultKind,
    pub(crate) at: Duration,
    pub(crate) lasts: Duration,
}

impl LoaderFault {
    fn generate(local_store: bool, within: Duration, random: &mut SimRandom) -> Self {
        use FaultKind as K;
        let (loader, fault) = match local_store {
            true => (
                LOADERS[0],
                random.pick(&[K::Kill, K::PowerLoss, K::PowerLoss]),
            ),
            false => (
                random.pick(&LOADERS),
                random.pick(&[K::Kill, K::Kill, K::PowerLoss, K::Pause, K::Pause, K::Cut]),
            ),
        };
        // Long enough for the others to take over, at times.
        let longest = random.pick(&[500_000, 8_000_000]);
        Self {
            loader,
            fault,
            at: random.micros(0..=within.as_micros() as u64),
            lasts: random.micros(50_000..=longest),
        }
    }
}

impl Setting {
    pub(crate) fn generate(seed: u64) -> Self {
        let mut random = SimRandom::new(seed, "loading");
        // Few at a time, so that they meet often enough to matter; and those that loads are about.
        let kinds = FaultKind::SURVIVABLE.into_iter();
        let mut faults: Vec<_> = kinds.filter(|_| random.chance(1, 5)).collect();
        faults.extend([FaultKind::Kill, FaultKind::PowerLoss]);
        let local = Layout::Hour {
            offset_minutes: (UTC_OFFSET_MS / 60_000) as i16,
        };
        let duration = Duration::from_secs(15);
        let (local_store, loader_faults) = (random.chance(1, 5), random.within(0..=8));
        let generate = Self {
            brokers: random.pick(&[1, 1, 1, 3]),
            local_store,
            layout: random.pick(&[Layout::Flat, local, local]),
            shared: random.chance(1, 2),
            follow: random.chance(1, 3),
            parallel: SimRandom::new(seed, "places").pick(&[1, 2]),
            table: false,
            format_1: SimRandom::new(seed, "format").chance(1, 3),
            skip_gaps: random.chance(1, 3),
            file_bytes: random.pick(&[300, 3_000, 100_000]),
            poll_records: random.pick(&[7, 500]),
            faults,
            // Where something is always wrong little is loaded.
            faults_every: Duration::from_secs(random.pick(&[1, 3, 3, 6])),
            loader_faults: (0..loader_faults)
                .map(|_| LoaderFault::generate(local_store, duration, &mut random))
                .collect(),
            duration,
            pause: Duration::from_millis(10),
        };
        match random.chance(1, 16) {
            true => generate.followed_for_long(),
            false => Self {
                table: random.chance(1, 2),
                ..generate
            },
        }
    }

    /// A world where brokers and loaders have no trouble for so long that whoever follows a topic must have noticed all that is new.
    fn followed_for_long(self) -> Self {
        Self {
            local_store: false,
            follow: true,
            faults: Vec::new(),
            loader_faults: Vec::new(),
            duration: Duration::from_secs(100),
            pause: Duration::from_millis(200),
            ..self
        }
    }

    /// The layout as format version 1 wrote it in `_ottla/load`.
    pub(crate) fn layout_name(&self) -> String {
        match self.layout {
            Layout::Flat => "flat".to_owned(),
            _ => format!("hour, UTC+{} min", UTC_OFFSET_MS / 60_000),
        }
    }

    /// Whether loads that go on have had the time to notice everything.
    pub(crate) fn is_followed_for_long(&self) -> bool {
        self.follow && self.faults.is_empty()
    }
}
