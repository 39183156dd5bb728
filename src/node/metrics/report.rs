//! The report types behind INFO and the metrics page, re-exported for other crates.

pub use ringfort_commands::cluster::ClusterStats;
pub use ringfort_commands::report::{
    ClientsReport, ClusterReport, CommandUse, CpuReport, DatabaseCounts, DatabaseReport,
    DatabaseSize, DiskReport, Identity, InfoReport as NodeReport, LogReport, MemoryReport, Rates,
    ServingState, WorkerReport, WorkerTotals, REDIS_VERSION, RINGFORT_VERSION,
};
