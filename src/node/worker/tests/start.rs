//! What a worker knows when it begins to serve.

use std::sync::Arc;

use ringfort_cluster::entry::SEMANTICS_VERSION;
use ringfort_settings::Builder;

use crate::metrics::report::Identity;
use crate::{LoadedNode, Shared, Worker};

/// Regression: until its first tick, a node could answer an MGET with half of an MSET.
#[test]
fn a_worker_has_the_semantics_of_its_cluster_before_the_first_tick() {
    let dir = tempfile::tempdir().unwrap();
    let flags = [("dir", dir.path().to_str().unwrap()), ("workers", "1")];
    let settings = Arc::new(Builder::new().flags(flags).unwrap().build());
    let mut node = LoadedNode::load_alone(Shared::new(settings, Identity::default())).unwrap();
    let worker = Worker::start(node.take_parts().remove(0));
    assert_eq!(worker.cx.semantics(), SEMANTICS_VERSION);
    worker.stop();
    node.close();
}
