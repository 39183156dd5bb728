//! The kinds of faults that a plan can draw.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// The process dies between two steps.
    Crash,
    /// The process dies inside a disk call, which takes effect in part or not at all.
    CrashInDiskCall,
    /// The machine loses power: any part of what was not synced may be missing.
    PowerCut,
    /// The process hands its leaderships over, stops cleanly and starts again.
    GracefulRestart,
    /// All nodes restart gracefully, each once the previous one reports that it has caught up.
    RollingRestart,
    /// A bit of the log or of a snapshot flips while the process is down.
    FlippedBit,
    FullDisk,
    FailedSync,
    FailedWrite,
    ShortWrites,
    /// Writes or syncs take up to seconds.
    SlowDisk,
    /// The process stands still, often for longer than an election takes.
    Pause,
    /// All processes stand still together, as when their host is suspended.
    PauseOfAll,
    /// An entry takes up to four seconds to apply, on every replica. A quarter of the seeds have it.
    LongCommand,
    /// Some links of a machine are reset, while both ends keep running.
    LinkReset,
    Partition,
    FlappingPartition,
    LeaderCutOff,
    /// Packets are lost, duplicated and delayed, and links break.
    BadNetwork,
    ClockJump,
    /// The disk is lost, and the machine comes back as a new node.
    Wipe,
    /// A leader is ordered to transfer its leadership.
    Transfer,
    /// A transfer, and a partition while it is under way.
    TransferCutOff,
    /// A partition during a change of voters. It is not drawn: see [`Plan::cuts_changes`].
    ChangeCutOff,
    /// A shard is split. It is not drawn: see [`Plan::splits`].
    ShardSplit,
    /// A group is divided, or two are joined. These are not drawn: see [`Plan::sharing`].
    Division,
    GroupJoin,
    /// A node restarts with or without a disk. Only some plans have it, and no other restarts.
    DurabilityChange,
    /// A machine is suspended, and all others restart before it resumes. See [`Plan::loses_quorums`].
    Absence,
    /// Host names do not resolve, slowly, or to the wrong machine. See [`Plan::has_host_names`].
    NameOutage,
    /// New connections between nodes are dropped or refused, and the existing ones go on.
    Firewall,
    /// A spare machine joins the cluster.
    Join,
    /// A node is drained and removed.
    Leave,
}

impl Fault {
    pub const DRAWN: &[Self] = &[
        Self::Crash,
        Self::CrashInDiskCall,
        Self::PowerCut,
        Self::GracefulRestart,
        Self::RollingRestart,
        Self::FlippedBit,
        Self::FullDisk,
        Self::FailedSync,
        Self::FailedWrite,
        Self::ShortWrites,
        Self::SlowDisk,
        Self::Pause,
        Self::PauseOfAll,
        Self::LinkReset,
        Self::Partition,
        Self::FlappingPartition,
        Self::LeaderCutOff,
        Self::BadNetwork,
        Self::ClockJump,
        Self::Wipe,
        Self::Transfer,
        Self::TransferCutOff,
        Self::Join,
        Self::Leave,
    ];
}
