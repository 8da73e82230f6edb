//! Benchmarks the replica's inbox: a batch that is held and released, and a large burst. The cost
//! per command should not grow with the burst.

use bytes::Bytes;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use protocol::IfNotLeader;
use replica::{ClientId, Input, Proposal, ReplyTo, SpaceNeed};
use service::inbox::{Inbox, Kinds};

fn put(request: u64) -> Input {
    Input::Propose(Proposal {
        reply_to: ReplyTo::new(ClientId(1), request),
        if_not_leader: IfNotLeader::Refuse,
        command: Bytes::from_static(&[7; 336]),
        room: SpaceNeed::Needs,
        wait: None,
        level: 0,
        party: 0,
    })
}

fn queuing(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("inbox");
    let (inbox, mut inputs) = (Inbox::default(), Vec::new());
    for (name, commands) in [("held_batch", 64), ("burst", 65_536)] {
        group.throughput(Throughput::Elements(commands));
        group.bench_function(name, |bencher| {
            bencher.iter(|| {
                inbox.hold(Kinds { commands: true, reads: false });
                (0..commands).for_each(|request| inbox.push(put(request)));
                inbox.hold(Kinds::default());
                while !inbox.is_empty() {
                    inbox.take(&mut inputs);
                    inputs.clear();
                }
            });
        });
    }
    group.finish();
}

criterion_group!(benches, queuing);
criterion_main!(benches);
