//! The configuration that is generated from a seed.

use std::time::Duration;

use ottla_client::load::Layout;
use ottla_sim::{app::FaultKind, random::SimRandom};

pub(crate) const TOPIC: &str = "views";

/// The topic's initial and maximum partition count.
pub(crate) const PARTITIONS: [i32; 2] = [2, 4];

pub(crate) const LOADERS: [&str; 3] = ["loader1", "loader2", "loader3"];

/// The timeout of one store operation.
pub(crate) const STORE_TIMEOUT: Duration = Duration::from_secs(1);

/// The UTC offset of the hourly directories.
pub(crate) const UTC_OFFSET_MS: i64 = 90 * 60_000;

#[derive(Clone, Debug)]
pub(crate) struct Setting {
    pub(crate) brokers: u32,
    /// Whether a single loader loads into a directory on its own disk.
    pub(crate) local_store: bool,
    pub(crate) layout: Layout,
    /// Whether the loaders share the partitions as a consumer group.
    pub(crate) shared: bool,
    /// Whether the loaders run in follow mode while records are produced.
    pub(crate) follow: bool,
    /// The slots in follow mode. With more partitions than slots, they are time-sliced.
    pub(crate) parallel: usize,
    /// Whether the loaders maintain a table over the files.
    pub(crate) table: bool,
    /// Whether the topic's directory starts at format version 1.
    pub(crate) format_1: bool,
    /// Whether unloaded records may be deleted, and loads skip them.
    pub(crate) skip_gaps: bool,
    pub(crate) file_bytes: u64,
    /// `max_poll_records`, so that a range spans one poll or many.
    pub(crate) poll_records: usize,
    /// The faults for brokers and all other processes.
    pub(crate) faults: Vec<FaultKind>,
    /// The approximate interval between faults.
    pub(crate) faults_every: Duration,
    /// Additional faults for loaders.
    pub(crate) loader_faults: Vec<LoaderFault>,
    pub(crate) duration: Duration,
    /// The producer's delay between records.
    pub(crate) pause: Duration,
}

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
        // Sometimes long enough for other loaders to take over.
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
        // Few kinds per seed, so that they coincide often, plus the two that matter most for loads.
        let kinds = FaultKind::SURVIVABLE.into_iter();
        let mut faults: Vec<_> = kinds.filter(|_| random.chance(1, 5)).collect();
        faults.extend([FaultKind::Kill, FaultKind::PowerLoss]);
        let local = Layout::Hour {
            offset_minutes: (UTC_OFFSET_MS / 60_000) as i16,
        };
        let duration = Duration::from_secs(15);
        let (local_store, loader_faults) = (random.chance(1, 5), random.within(0..=8));
        let setting = Self {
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
            // With constant faults, little would be loaded.
            faults_every: Duration::from_secs(random.pick(&[1, 3, 3, 6])),
            loader_faults: (0..loader_faults)
                .map(|_| LoaderFault::generate(local_store, duration, &mut random))
                .collect(),
            duration,
            pause: Duration::from_millis(10),
        };
        match random.chance(1, 16) {
            true => setting.followed_for_long(),
            false => Self {
                table: random.chance(1, 2),
                ..setting
            },
        }
    }

    /// A long run without broker or loader faults, in which follow mode must detect every change.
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

    /// Whether follow mode has had time to detect every change.
    pub(crate) fn is_followed_for_long(&self) -> bool {
        self.follow && self.faults.is_empty()
    }
}
