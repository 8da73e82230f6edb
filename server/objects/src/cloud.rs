//! A store in S3, Google Cloud Storage or Azure Blob Storage, through the `object_store` crate.
//!
//! The crate retries failed requests. This module adds a deadline to every wait, and presents the
//! asynchronous client as a blocking one. It builds the client again if the store rejects the
//! credentials or demands checksums.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use futures_util::StreamExt;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use tokio::runtime::{self, Runtime};
use tokio::task::coop::unconstrained;

use self::configure::Environment;
use self::transfer::{Downloader, Uploader};
use crate::backend::{Backend, Body, Entry, Pending};
use crate::error::Error;
use crate::location::{Bucket, join};
use crate::options::Options;

mod classify;
mod configure;
mod listing;
mod profile;
mod transfer;

/// A write may take one second longer than the timeout for each multiple of this size.
const UPLOAD_BYTES_PER_SECOND_MIN: usize = 1 << 20;
/// A write may be as slow as this while the store responds to other requests. The client does not
/// report the progress of a write, so this is what tells a slow link from an outage.
const SLOW_UPLOAD_BYTES_PER_SECOND_MIN: usize = 16 << 10;

#[derive(Clone)]
pub(crate) struct Cloud(Arc<Connection>);

struct Connection {
    client: Mutex<Arc<dyn ObjectStore>>,
    bucket: Bucket,
    options: Options,
    env: Environment,
    /// Set once the store has rejected an upload without a checksum.
    needs_checksum: AtomicBool,
    /// Drives the sockets and the timers. `None` only during the drop.
    runtime: Option<Runtime>,
    /// Cleared once the store has answered that it does not implement conditional writes.
    has_conditional_put: AtomicBool,
}

impl Cloud {
    pub(crate) fn open(bucket: &Bucket, options: &Options) -> Result<Cloud, Error> {
        Cloud::open_in(bucket, options, &Environment::of_process())
    }

    fn open_in(bucket: &Bucket, options: &Options, env: &Environment) -> Result<Cloud, Error> {
        let client = Mutex::new(configure::client(bucket, options, env, false)?);
        let mut runtime = runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).thread_name("object-store").enable_all().build();
        Ok(Cloud(Arc::new(Connection {
            client,
            bucket: bucket.clone(),
            options: options.clone(),
            env: env.clone(),
            needs_checksum: AtomicBool::new(false),
            runtime: Some(runtime.map_err(|error| Error::from_io(&bucket.to_string(), error))?),
            has_conditional_put: AtomicBool::new(true),
        })))
    }

    fn client(&self) -> Arc<dyn ObjectStore> {
        Arc::clone(&self.lock_client())
    }

    fn lock_client(&self) -> MutexGuard<'_, Arc<dyn ObjectStore>> {
        self.0.client.lock().expect("no thread panics while it holds the lock")
    }

    /// Builds a new client if that may cure `error`, and returns whether it has. This reads the
    /// credential files again, which an agent may have renewed.
    fn reconfigure(&self, error: &Error) -> bool {
        let Connection { bucket, options, env, needs_checksum, .. } = &*self.0;
        if classify::lacks_checksum(error) {
            needs_checksum.store(true, Ordering::Relaxed);
        } else if !matches!(error, Error::Denied { .. }) {
            return false;
        }
        // If a file is unusable at the moment, the old client and its error remain.
        let client =
            configure::client(bucket, options, env, needs_checksum.load(Ordering::Relaxed));
        client.map(|client| *self.lock_client() = client).is_ok()
    }

    /// Runs `attempt`, and repeats it once if a new client may succeed.
    fn with_client<T>(
        &self,
        attempt: impl Fn(&dyn ObjectStore) -> Result<T, Error>,
    ) -> Result<T, Error> {
        match attempt(&*self.client()) {
            Err(error) if self.reconfigure(&error) => attempt(&*self.client()),
            result => result,
        }
    }

    fn runtime(&self) -> &Runtime {
        self.0.runtime.as_ref().expect("the connection is alive")
    }

    fn path(&self, name: &str) -> Result<Path, Error> {
        Path::parse(join(&self.0.bucket.prefix, name)).map_err(|error| Error::Configuration {
            url: self.url(name),
            problem: error.to_string(),
            hint: None,
        })
    }

    /// Waits for a request about the object `name` that sends `bytes` bytes.
    fn wait<T>(
        &self,
        name: &str,
        bytes: usize,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, Error> {
        let time_at =
            |bytes_per_second: usize| Duration::from_secs((bytes / bytes_per_second) as u64);
        let timeout = self.0.options.timeout.saturating_add(time_at(UPLOAD_BYTES_PER_SECOND_MIN));
        let (mut request, mut waited) = (pin!(request), Duration::ZERO);
        let _context = self.runtime().enter();
        loop {
            if let Ok(answer) = block_on(tokio::time::timeout(timeout, &mut request)) {
                return answer.map_err(|error| classify::error(self.url(name), &error));
            }
            waited += timeout;
            if waited >= time_at(SLOW_UPLOAD_BYTES_PER_SECOND_MIN) || !self.responds(name) {
                return Err(Error::Timeout { url: self.url(name), timeout: waited });
            }
        }
    }

    /// Returns whether the store gives any answer to a request for the metadata of `name`.
    fn responds(&self, name: &str) -> bool {
        let (client, Ok(path)) = (self.client(), self.path(name)) else { return false };
        let answer = block_on(tokio::time::timeout(self.0.options.timeout, client.head(&path)));
        let is_outage = |error| classify::error(self.url(name), &error).is_transient();
        answer.is_ok_and(|answer| !answer.is_err_and(is_outage))
    }

    /// Writes an object in one request. Returns false if the condition of `mode` does not hold.
    fn put(&self, name: &str, payload: &PutPayload, mode: &PutMode) -> Result<bool, Error> {
        let path = self.path(name)?;
        self.with_client(|client| {
            self.wait(name, payload.content_length(), async {
                if *mode == PutMode::Create && self.0.has_conditional_put.load(Ordering::Relaxed) {
                    match client.put_opts(&path, payload.clone(), PutMode::Create.into()).await {
                        Err(object_store::Error::AlreadyExists { .. }) => return Ok(false),
                        Err(error) if classify::is_not_implemented(&error) => {
                            self.0.has_conditional_put.store(false, Ordering::Relaxed);
                        }
                        answer => return answer.map(|_| true),
                    }
                }
                client.put(&path, payload.clone()).await.map(|_| true)
            })
        })
    }

    fn list_with(&self, client: &dyn ObjectStore, folder: &str) -> Result<Vec<Entry>, Error> {
        let mut objects = client.list(Some(&self.path(folder)?));
        let mut entries = Vec::new();
        // Each page of a long listing has its own deadline.
        while let Some(object) = self.wait(folder, 0, async { objects.next().await.transpose() })? {
            let name = object.location.as_ref().strip_prefix(&self.0.bucket.prefix);
            let name = name.unwrap_or_default().trim_start_matches('/');
            // Some stores list a marker for the folder itself.
            if name != folder {
                entries.push(Entry { name: name.to_owned(), bytes: object.size });
            }
        }
        Ok(entries)
    }
}

impl Backend for Cloud {
    fn url(&self, name: &str) -> String {
        join(&self.0.bucket.to_string(), name)
    }

    fn is_remote(&self) -> bool {
        true
    }

    fn folders(&self, folder: &str) -> Result<Vec<String>, Error> {
        let path = self.path(folder)?;
        let listing = self
            .with_client(|client| self.wait(folder, 0, client.list_with_delimiter(Some(&path))))?;
        Ok(listing.common_prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    fn list(&self, folder: &str) -> Result<Vec<Entry>, Error> {
        self.with_client(|client| self.list_with(client, folder))
    }

    fn get(&self, name: &str) -> Result<Body, Error> {
        Ok(Box::new(Downloader::start(self, name)?))
    }

    fn create(&self, name: &str, bytes: Vec<u8>) -> Result<bool, Error> {
        self.put(name, &bytes.into(), &PutMode::Create)
    }

    fn upload(&self, name: &str) -> Result<Box<dyn Pending>, Error> {
        Ok(Box::new(Uploader::new(self, name)))
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        match self.with_client(|client| self.wait(name, 0, client.delete(&self.path(name)?))) {
            Err(Error::NotFound { .. }) => Ok(()),
            deleted => deleted,
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // An ordinary drop of a runtime panics in asynchronous code.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Polls `future` on this thread until it completes. Unlike `Runtime::block_on`, this function may
/// be called from a task of another runtime, as `backup save` does.
fn block_on<F: Future>(future: F) -> F::Output {
    struct Unpark(Thread);

    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }

    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    // The calling task cannot yield here, so its scheduling budget must not apply.
    let mut future = pin!(unconstrained(future));
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}

#[cfg(test)]
mod tests;
