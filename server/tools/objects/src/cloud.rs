//! A store in S3, Google Cloud Storage or Azure Blob Storage, through the `object_store` crate.
//!
//! This module gives every request a deadline, [retries](retry) it, and presents the asynchronous
//! client as a blocking one. No operation keeps a client: each retry builds a new one, which has
//! the current credentials and new connections.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use object_store::list::PaginatedListOptions;
use object_store::path::Path;
use object_store::{ListResult, ObjectStoreExt, PutMode, PutPayload};
use tokio::runtime::{self, Runtime};
use tokio::sync::watch;
use tokio::task::coop::unconstrained;
use tokio::time;

use self::configure::{Client, Environment};
use self::download::Downloader;
use self::retry::Retries;
use self::upload::Uploader;
use crate::backend::{Backend, Body, Entry, Pending};
use crate::error::Error;
use crate::location::{Bucket, join};
use crate::options::Options;

mod classify;
mod configure;
mod download;
mod listing;
mod parts;
mod profile;
mod retry;
mod upload;

/// A write may take one second longer than the timeout for each multiple of this size.
const UPLOAD_BYTES_PER_SECOND_MIN: usize = 1 << 20;
/// A write may be as slow as this while the store responds to other requests. The client does not
/// report the progress of a write, so this is what tells a slow link from an outage.
const SLOW_UPLOAD_BYTES_PER_SECOND_MIN: usize = 16 << 10;

#[derive(Clone)]
pub(crate) struct Cloud(Arc<Connection>);

struct Connection {
    client: Mutex<Arc<dyn Client>>,
    bucket: Bucket,
    options: Options,
    env: Environment,
    /// Set once the store has rejected an upload without a checksum.
    needs_checksum: AtomicBool,
    /// Set once the store has served or refused a request.
    has_responded: AtomicBool,
    /// Drives the sockets and the timers. `None` only during the drop.
    runtime: Option<Runtime>,
    /// Cleared once the store has answered that it does not implement conditional writes.
    has_conditional_put: AtomicBool,
    is_cancelled: watch::Sender<bool>,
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
            has_responded: AtomicBool::new(false),
            runtime: Some(runtime.map_err(|error| Error::from_io(&bucket.to_string(), error))?),
            has_conditional_put: AtomicBool::new(true),
            is_cancelled: watch::Sender::new(false),
        })))
    }

    fn client(&self) -> Arc<dyn Client> {
        Arc::clone(&self.lock_client())
    }

    fn lock_client(&self) -> MutexGuard<'_, Arc<dyn Client>> {
        self.0.client.lock().expect("no thread panics while it holds the lock")
    }

    /// Builds a new client. This reads the credential files again, which another program may have
    /// renewed.
    fn reconfigure(&self) {
        let Connection { bucket, options, env, needs_checksum, .. } = &*self.0;
        let mut current = self.lock_client();
        // If a file is unusable at the moment, the old client remains.
        if let Ok(client) =
            configure::client(bucket, options, env, needs_checksum.load(Ordering::Relaxed))
        {
            *current = client;
        }
    }

    /// Runs an upload, and repeats it once if it turns out that the store demands checksums.
    fn with_checksums<T>(&self, upload: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
        let had_checksums = self.0.needs_checksum.load(Ordering::Relaxed);
        let result = upload();
        if result.as_ref().is_err_and(classify::lacks_checksum) {
            self.0.needs_checksum.store(true, Ordering::Relaxed);
        } else if had_checksums || !self.0.needs_checksum.load(Ordering::Relaxed) {
            return result;
        }
        // Another thread may also have switched the client in the middle of this upload.
        drop(result);
        self.reconfigure();
        upload()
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

    /// Blocks until `future` has completed.
    fn run<F: Future>(&self, future: F) -> F::Output {
        let _context = self.runtime().enter();
        block_on(future)
    }

    /// Returns the retries of an ordinary request. A wrong endpoint is reported quickly.
    fn retries(&self) -> Retries {
        if self.0.has_responded.load(Ordering::Relaxed) {
            Retries::persistent(self.0.options.timeout)
        } else {
            Retries::brief(self.0.options.timeout)
        }
    }

    /// Like [`Cloud::send`], but blocks.
    fn request<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        name: &str,
        bytes: usize,
        attempt: impl Fn(Arc<dyn Client>, Path) -> F,
    ) -> Result<T, Error> {
        self.run(self.send(name, bytes, attempt))
    }

    /// Like [`Cloud::repeat`], but has the ordinary retries, and ends if the store is cancelled.
    async fn send<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        name: &str,
        bytes: usize,
        attempt: impl Fn(Arc<dyn Client>, Path) -> F,
    ) -> Result<T, Error> {
        let mut is_cancelled = self.0.is_cancelled.subscribe();
        tokio::select! {
            biased;
            _ = is_cancelled.wait_for(|it| *it) => Err(Error::Cancelled { url: self.url(name) }),
            result = self.repeat(name, bytes, self.retries(), attempt) => result,
        }
    }

    /// Sends a request about the object `name` with a body of `bytes` bytes, until it succeeds or
    /// `retries` gives up. The request must be safe to repeat.
    async fn repeat<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        name: &str,
        bytes: usize,
        mut retries: Retries,
        attempt: impl Fn(Arc<dyn Client>, Path) -> F,
    ) -> Result<T, Error> {
        let path = self.path(name)?;
        loop {
            let pause = {
                let result = self.wait(name, bytes, attempt(self.client(), path.clone())).await;
                if !result.as_ref().is_err_and(Error::is_transient) {
                    self.0.has_responded.store(true, Ordering::Relaxed);
                }
                match result.as_ref().err().and_then(|error| retries.pause_after(error)) {
                    Some(pause) => pause,
                    None => return result,
                }
            };
            time::sleep(pause).await;
            self.reconfigure();
        }
    }

    /// Waits for one attempt of a request about the object `name` that sends `bytes` bytes.
    async fn wait<T>(
        &self,
        name: &str,
        bytes: usize,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, Error> {
        let time_at =
            |bytes_per_second: usize| Duration::from_secs((bytes / bytes_per_second) as u64);
        let timeout = self.0.options.timeout.saturating_add(time_at(UPLOAD_BYTES_PER_SECOND_MIN));
        let (mut request, mut waited) = (pin!(request), Duration::ZERO);
        loop {
            if let Ok(answer) = time::timeout(timeout, &mut request).await {
                return answer.map_err(|error| classify::error(self.url(name), &error));
            }
            waited += timeout;
            if waited >= time_at(SLOW_UPLOAD_BYTES_PER_SECOND_MIN) || !self.responds(name).await {
                return Err(Error::Timeout { url: self.url(name), timeout: waited });
            }
        }
    }

    /// Returns whether the store gives any answer to a request for the metadata of `name`.
    async fn responds(&self, name: &str) -> bool {
        let (client, Ok(path)) = (self.client(), self.path(name)) else { return false };
        time::timeout(self.0.options.timeout, client.head(&path)).await.is_ok_and(|answer| {
            !answer.is_err_and(|error| classify::error(self.url(name), &error).is_transient())
        })
    }

    /// Writes an object in one request. Returns false if the condition of `mode` does not hold.
    fn put(&self, name: &str, payload: &PutPayload, mode: &PutMode) -> Result<bool, Error> {
        self.with_checksums(|| {
            self.request(name, payload.content_length(), |client, path| async move {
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

    /// Passes each page of a listing to `add`. Each page has its own deadline and retries.
    fn list_pages(
        &self,
        folder: &str,
        delimiter: Option<&'static str>,
        mut add: impl FnMut(ListResult),
    ) -> Result<(), Error> {
        let mut options =
            PaginatedListOptions { delimiter: delimiter.map(Into::into), ..Default::default() };
        loop {
            let page = self.request(folder, 0, |client, path| {
                let prefix = (!path.as_ref().is_empty()).then(|| format!("{path}/"));
                let options = options.clone();
                async move { client.list_paginated(prefix.as_deref(), options).await }
            })?;
            add(page.result);
            options.page_token = page.page_token.filter(|token| !token.is_empty());
            if options.page_token.is_none() {
                return Ok(());
            }
        }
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
        let mut folders = BTreeSet::new();
        self.list_pages(folder, Some("/"), |page| {
            folders
                .extend(page.common_prefixes.iter().filter_map(Path::filename).map(str::to_owned));
        })?;
        Ok(folders.into_iter().collect())
    }

    fn list(&self, folder: &str) -> Result<Vec<Entry>, Error> {
        let mut entries = Vec::new();
        self.list_pages(folder, None, |page| {
            for object in page.objects {
                let name = object.location.as_ref().strip_prefix(&self.0.bucket.prefix);
                let name = name.unwrap_or_default().trim_start_matches('/');
                // Some stores list a marker for the folder itself.
                if name != folder {
                    entries.push(Entry { name: name.to_owned(), bytes: object.size });
                }
            }
        })?;
        Ok(entries)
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
        match self.request(name, 0, |client, path| async move { client.delete(&path).await }) {
            Err(Error::NotFound { .. }) => Ok(()),
            deleted => deleted,
        }
    }

    fn cancel(&self) {
        self.0.is_cancelled.send_replace(true);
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
