//! What the Kafka connections of one node share while its replica runs.

use std::sync::Arc;

use service::Service;

use crate::catalog::Catalog;
use crate::failure::Failure;
use crate::layout::{Layout, LayoutCache};
use crate::options::Options;

pub(crate) struct Broker {
    pub(crate) service: Arc<Service>,
    pub(crate) options: Arc<Options>,
    pub(crate) catalog: Catalog,
    layout: LayoutCache,
}

impl Broker {
    pub(crate) fn new(service: Arc<Service>, options: Arc<Options>) -> Arc<Broker> {
        let catalog = Catalog::new(Arc::clone(&service));
        Arc::new(Broker { service, options, catalog, layout: LayoutCache::default() })
    }

    /// Returns the brokers and their leader, as this node sees them.
    pub(crate) async fn layout(&self) -> Result<Arc<Layout>, Failure> {
        Ok(self.layout.get(&self.service, &self.options.advertise).await?)
    }

    /// Waits until this node has applied everything that was committed before the call.
    pub(crate) async fn catch_up(&self) -> Result<(), Failure> {
        Ok(service::cluster::Cluster::of(&self.service).try_catch_up().await?)
    }
}
