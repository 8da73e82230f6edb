//! Benchmarks answering 64 waiting connections from another thread, as the replica does after a
//! commit: with one wake-up per connection, or with one task that wakes them all.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use replica::{Answer, Outbox, ReplyTo};
use service::clients::Clients;
use service::outbox::ClientOutbox;
use tokio::runtime::Runtime;

const CONNECTIONS: u64 = 64;

fn waking(criterion: &mut Criterion) {
    let runtime = Runtime::new().expect("threads can be started");
    let (clients, answered) = (Arc::new(Clients::default()), Arc::new(AtomicU64::new(0)));
    let (all_answered, round_ended) = mpsc::channel();
    let connect = |_| {
        let registration = clients.register();
        let (client, answered, all_answered) =
            (registration.client(), Arc::clone(&answered), all_answered.clone());
        runtime.spawn(async move {
            loop {
                registration.answer().await;
                if (answered.fetch_add(1, Ordering::Relaxed) + 1).is_multiple_of(CONNECTIONS) {
                    all_answered.send(()).expect("the benchmark is waiting");
                }
            }
        });
        ReplyTo::new(client, 0)
    };
    let requests: Vec<_> = (0..CONNECTIONS).map(connect).collect();
    let outbox = || ClientOutbox::new(Arc::clone(&clients));
    let mut group = criterion.benchmark_group("wake");
    group.throughput(Throughput::Elements(CONNECTIONS));
    for (name, mut outbox) in
        [("each", outbox()), ("through-one-task", outbox().waking_on(runtime.handle().clone()))]
    {
        group.bench_function(name, |bencher| {
            bencher.iter(|| {
                for request in &requests {
                    outbox.answer(*request, Answer::ReadNow);
                }
                outbox.flush();
                round_ended.recv().expect("the connections are running");
            });
        });
    }
    group.finish();
}

criterion_group!(benches, waking);
criterion_main!(benches);
