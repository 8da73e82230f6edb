//! The settings of the node itself: its addresses, TLS, storage, limits and timing.

use replica::HistoryLimits;
use support::address::parse_endpoint;
use support::units::parse_duration;

use super::Setting;
use super::values::{memory, number, path, peers, size, staleness, switch};
use crate::config::listen::parse_list;
use crate::config::memory::parse_memory_max;

pub(super) const SETTINGS: &[Setting] = &[
    Setting {
        flag: "id",
        value_name: "N",
        help: "ID of this node, unique in the cluster and at least 1 [default: 1; required with \
               --peers]",
        set: |draft, text| number(text, 1..=u64::MAX).map(|id| draft.id = Some(id)),
    },
    Setting {
        flag: "listen",
        value_name: "ADDR,…",
        help: "Addresses to listen on for client connections [default: 127.0.0.1:7400]",
        set: |draft, text| parse_list(text).map(|list| draft.config.listen = list),
    },
    Setting {
        flag: "peer-listen",
        value_name: "ADDR,…",
        help: "Addresses to listen on for peer connections [default: this node's address in \
               --peers, or all interfaces on that port if the address is a host name; \
               127.0.0.1:7410 without --peers]",
        set: |draft, text| parse_list(text).map(|list| draft.peer_listen = Some(list)),
    },
    Setting {
        flag: "advertise",
        value_name: "ADDR",
        help: "Address that this node advertises to clients [default: --listen; of several \
               addresses, the first that is not loopback]",
        set: |draft, text| parse_endpoint(text).map(|it| draft.advertise = Some(it.address)),
    },
    Setting {
        flag: "admin-listen",
        value_name: "ADDR,…",
        help: "Addresses of the admin HTTP server, which serves the web console at /, and /livez, \
               /readyz, /metrics and /status [default: disabled]",
        set: |draft, text| parse_list(text).map(|list| draft.config.admin_listen = Some(list)),
    },
    Setting {
        flag: "metrics-listen",
        value_name: "ADDR,…",
        help: "Addresses of an HTTP server for health probes and Prometheus. Unlike \
               --admin-listen, it never uses TLS and serves neither /status nor other sensitive \
               data [default: disabled]",
        set: |draft, text| parse_list(text).map(|list| draft.config.metrics_listen = Some(list)),
    },
    Setting {
        flag: "data",
        value_name: "DIR",
        help: "Data directory, created if it does not exist. Each node needs its own [default: \
               holdfast-data]",
        set: |draft, text| path(text).map(|dir| draft.config.data = dir),
    },
    Setting {
        flag: "data-key-file",
        value_name: "FILE",
        help: "Encrypt the data directory, using a key file from `holdfast backup keygen`. Only a \
               new directory can be encrypted. To rotate, put a new key first in the file and \
               restart [default: no encryption]",
        set: |draft, text| path(text).map(|file| draft.config.data_key_file = Some(file)),
    },
    Setting {
        flag: "ignore-foreign-data",
        value_name: "",
        help: "Create an empty store even if --data is a data directory of etcd or ZooKeeper. The \
               node neither reads nor changes their files",
        set: |draft, text| switch(text).map(|is_set| draft.config.ignore_foreign_data = is_set),
    },
    Setting {
        flag: "peers",
        value_name: "ID=ADDR,…",
        help: "IDs and peer addresses of all nodes in the cluster, including this one. Use the \
               same list on every node [default: a single-node cluster]",
        set: |draft, text| peers(text).map(|it| (draft.config.peers, draft.peer_schemes) = it),
    },
    Setting {
        flag: "join",
        value_name: "",
        help: "Join the existing cluster in --peers instead of bootstrapping a new one. The node \
               waits until `holdfast member add` adds it",
        set: |draft, text| switch(text).map(|join| draft.config.join = join),
    },
    Setting {
        flag: "join-unencrypted",
        value_name: "",
        help: "Join even if a member encrypts its data and this node has no --data-key-file, so \
               that this node stores the same data in plaintext",
        set: |draft, text| switch(text).map(|is_set| draft.config.joins_unencrypted = is_set),
    },
    Setting {
        flag: "tls-cert",
        value_name: "FILE",
        help: "This node's TLS certificate (PEM) for the client, peer and admin ports. `holdfast \
               cert` creates one [default: no TLS]",
        set: |draft, text| path(text).map(|file| draft.tls.cert = Some(file)),
    },
    Setting {
        flag: "tls-key",
        value_name: "FILE",
        help: "Private key (PEM) for --tls-cert [default: no TLS]",
        set: |draft, text| path(text).map(|file| draft.tls.key = Some(file)),
    },
    Setting {
        flag: "tls-ca",
        value_name: "FILE",
        help: "CA certificate that verifies clients. The node accepts client certificates signed \
               by this CA [default: no TLS]",
        set: |draft, text| path(text).map(|file| draft.tls.ca = Some(file)),
    },
    Setting {
        flag: "tls-crl",
        value_name: "FILE",
        help: "Certificate revocation lists (PEM, DER or base64). Every port that trusts their CA \
               rejects the listed certificates and closes their connections [default: none]",
        set: |draft, text| path(text).map(|file| draft.tls.crl = Some(file)),
    },
    Setting {
        flag: "tls-crl-reset",
        value_name: "",
        help: "At startup, forget the revocations that the installed lists do not have. Set this \
               for one start only",
        set: |draft, text| switch(text).map(|is_set| draft.config.resets_revocations = is_set),
    },
    Setting {
        flag: "tls-peer-ca",
        value_name: "FILE",
        help: "CA certificate that verifies peers. Each peer's certificate must be valid for its \
               host in --peers [default: --tls-ca]",
        set: |draft, text| path(text).map(|file| draft.tls.peer_ca = Some(file)),
    },
    Setting {
        flag: "tls-peer-crl",
        value_name: "FILE",
        help: "Revocation lists of --tls-peer-ca, which apply like --tls-crl [default: none]",
        set: |draft, text| path(text).map(|file| draft.tls.peer_crl = Some(file)),
    },
    Setting {
        flag: "tls-peer-cert",
        value_name: "FILE",
        help: "Separate TLS certificate for peer connections [default: --tls-cert]",
        set: |draft, text| path(text).map(|file| draft.tls.peer_cert = Some(file)),
    },
    Setting {
        flag: "tls-peer-key",
        value_name: "FILE",
        help: "Private key for --tls-peer-cert [default: --tls-key]",
        set: |draft, text| path(text).map(|file| draft.tls.peer_key = Some(file)),
    },
    Setting {
        flag: "tls-optional",
        value_name: "",
        help: "Also accept clients and peers without TLS. Use this while migrating a cluster to \
               TLS one node at a time",
        set: |draft, text| switch(text).map(|optional| draft.tls.is_optional = optional),
    },
    Setting {
        flag: "tls-require-certs",
        value_name: "",
        help: "Require a certificate from every TLS client of the native port, even if it has a \
               password or token",
        set: |draft, text| switch(text).map(|requires| draft.tls.requires_certificates = requires),
    },
    Setting {
        flag: "tls-allow-invalid",
        value_name: "",
        help: "Use this node's own certificate files even if they fail verification, and only warn. Certificates of clients and peers are still verified, but their issuer in the CA file may have CA:FALSE",
        set: |draft, text| switch(text).map(|allows| draft.tls.allows_invalid = allows),
    },
    Setting {
        flag: "insecure",
        value_name: "",
        help: "Allow listening on non-loopback addresses without TLS. Anyone who can reach the \
               ports has full access",
        set: |draft, text| switch(text).map(|insecure| draft.config.insecure = insecure),
    },
    Setting {
        flag: "initial-admin",
        value_name: "NAME",
        help: "While authentication is disabled, admit only the certificates of this user and of \
               `admin`, so that a new cluster is never open [default: admit every client]",
        set: |draft, text| {
            let is_name = state::is_valid_name(text) && !text.contains(',');
            let name = is_name.then(|| text.to_owned());
            name.map(|name| draft.config.initial_admin = Some(name))
                .ok_or("one user name".to_owned())
        },
    },
    Setting {
        flag: "certificate-names",
        value_name: "unified|per-port",
        help: "Which names in a client certificate identify its user: all of them on every port, \
               refusing an ambiguous certificate, or the common name on the etcd port and the \
               alternative names elsewhere [default: unified]",
        set: |draft, text| text.parse().map(|rule| draft.config.certificate_rule = rule),
    },
    Setting {
        flag: "io",
        value_name: "auto|uring|syscall",
        help: "I/O backend for the log: uring (io_uring), syscall (plain system calls), or auto \
               (io_uring if available) [default: auto]",
        set: |draft, text| text.parse().map(|io| draft.config.io = io),
    },
    Setting {
        flag: "value-bytes-max",
        value_name: "BYTES",
        help: "Maximum size of a value, up to 8MiB. Use the same limit on every node [default: \
               1MiB; with --kafka-listen, 28 bytes more; with --etcd-listen, \
               --etcd-request-bytes-max if that is larger; with --zookeeper-listen, twice \
               --zookeeper-packet-bytes-max if that is larger]",
        set: |draft, text| {
            size(text, 1..=8 << 20).map(|bytes| {
                draft.value_bytes_max = Some(usize::try_from(bytes).expect("at most 8 MiB"));
            })
        },
    },
    Setting {
        flag: "checkpoint-interval-bytes",
        value_name: "BYTES",
        help: "Minimum amount of log written between checkpoints. A large store waits for two to \
               ten times the size of its last checkpoint [default: 256MiB, or 1/8 of --space-max \
               if that is smaller, and at least --slot-bytes]",
        set: |draft, text| {
            size(text, 1 << 20..=1 << 40).map(|bytes| draft.checkpoint_interval_bytes = Some(bytes))
        },
    },
    Setting {
        flag: "slot-bytes",
        value_name: "BYTES",
        help: "Size of each log file, a multiple of 1MiB. It cannot be changed after the data \
               directory is created [default: the size in the existing data directory; for a new \
               one 64MiB, or less if the disk, --space-max or --checkpoint-interval-bytes is \
               small]",
        set: |draft, text| {
            size(text, 1 << 20..=1 << 30).map(|bytes| draft.slot_bytes = Some(bytes))
        },
    },
    Setting {
        flag: "space-max",
        value_name: "BYTES",
        help: "Storage quota for the data directory. At the quota, the node rejects writes of new \
               data as if the disk were full [default: no quota]",
        set: |draft, text| {
            size(text, 1..=u64::MAX).map(|bytes| draft.config.space_bytes_max = bytes)
        },
    },
    Setting {
        flag: "memory-max",
        value_name: "SIZE|N%",
        help: "Memory limit of the whole process: at least 256MiB, or a percentage of the default. \
               A lower cgroup limit takes precedence. Near the limit, the node first shrinks its \
               caches and its clients' memory, then compacts history, and then rejects new data \
               [default: the cgroup limit or the machine's memory; the caches then grow only to \
               half of the machine's memory]",
        set: |draft, text| {
            parse_memory_max(text).map(|max| draft.config.memory_settings.max = Some(max))
        },
    },
    Setting {
        flag: "history",
        value_name: "TIME|Nrevisions|auto|keep",
        help: "How long the history lasts before automatic compaction, or how many revisions, as \
               in 1000revisions. Watches can replay all of it, within --history-bytes-max; reads \
               can reach the part in memory, within --history-changes-max. `auto` means 10m, or \
               no age limit if any member has --etcd-listen. `keep` is no age limit, and \
               lifts the defaults of those two settings. The longest value among the members \
               applies [default: auto]",
        set: |draft, text| history(text).map(|limits| draft.config.history = limits),
    },
    Setting {
        flag: "history-changes-max",
        value_name: "N",
        help: "Maximum number of changes in memory, for reads at past revisions and previous \
               values. Each takes about 130 bytes of memory on every node, and the highest value \
               among the members applies [default: 1000000, or fewer with less than 1GiB of \
               memory; with --etcd-listen, one per 2KiB of memory if that is more; no limit with \
               `--history keep`]",
        set: |draft, text| {
            number(text, 1..=1 << 40).map(|count| draft.history_changes_max = Some(count))
        },
    },
    Setting {
        flag: "history-bytes-max",
        value_name: "SIZE",
        help: "Maximum disk space for the history; watches get at least two log files. With \
               `--history auto`, watches can replay all that fits, however old. The highest value \
               among the members applies [default: 1GiB, or for watches 1/4 of the disk if \
               --history is set; for reads with --etcd-listen, the size of the memory if that is \
               more; at most 1/4 of --space-max; no limit with `--history keep`]",
        set: |draft, text| {
            size(text, 1..=1 << 50).map(|bytes| draft.history_bytes_max = Some(bytes))
        },
    },
    Setting {
        flag: "inflight-frames-max",
        value_name: "N",
        help: "Maximum number of concurrent durable writes to the log [default: 4]",
        set: |draft, text| {
            number(text, 1..=64).map(|count| draft.config.inflight_frames_max = count)
        },
    },
    Setting {
        flag: "connections-max",
        value_name: "N",
        help: "Maximum number of client connections. The node lowers it if the open file limit is \
               too low [default: 10000, or one per 128KiB of the memory limit if that is fewer]",
        set: |draft, text| {
            number(text, 1..=1_000_000).map(|count| draft.connections_max = Some(count))
        },
    },
    Setting {
        flag: "client-bytes-max",
        value_name: "SIZE",
        help: "Memory limit for in-flight requests and unread responses; a nearly full node \
               lowers it. At the limit the node slows, rejects or disconnects the clients that \
               hold the most [default: 512MiB, or 1/4 of the memory limit if that is smaller]",
        set: |draft, text| {
            size(text, 16 << 20..=1 << 40)
                .map(|bytes| draft.config.memory_settings.client_bytes_max = Some(bytes))
        },
    },
    Setting {
        flag: "watch-bytes-max",
        value_name: "SIZE",
        help: "Memory limit for client connections and their watches, streams and pending lock \
               acquisitions; a nearly full node lowers it [default: 1/8 of the memory limit, or \
               1/4 of its part above 1GiB]",
        set: |draft, text| {
            size(text, 16 << 20..=1 << 40)
                .map(|bytes| draft.config.memory_settings.watch_bytes_max = Some(bytes))
        },
    },
    Setting {
        flag: "slow-request",
        value_name: "TIME",
        help: "Log requests that take longer than this, with a latency breakdown; 0s disables it \
               [default: 500ms]",
        set: |draft, text| parse_duration(text).map(|time| draft.config.slow_request = time),
    },
    Setting {
        flag: "log-format",
        value_name: "text|json",
        help: "Format of log messages: text, or one JSON object per line [default: text]",
        set: |draft, text| text.parse().map(|format| draft.config.log_format = format),
    },
    Setting {
        flag: "tick-ms",
        value_name: "MS",
        help: "Raft tick interval in milliseconds. Background work may start this much later \
               [default: 10]",
        set: |draft, text| number(text, 1..=1_000).map(|ms| draft.config.tick_ms = ms),
    },
    Setting {
        flag: "heartbeat-ms",
        value_name: "MS",
        help: "Interval in milliseconds between the leader's heartbeats to each follower [default: \
               50]",
        set: |draft, text| number(text, 1..=60_000).map(|ms| draft.config.heartbeat_ms = ms),
    },
    Setting {
        flag: "election-timeout-ms",
        value_name: "MS",
        help: "Minimum election timeout in milliseconds; it rises up to eightfold while nodes \
               pause or links drop packets. A follower starts an election after 1 to 1.5 timeouts \
               without a message from the leader. Without --lease-reads, it also starts one when \
               its connection to the leader breaks [default: 250]",
        set: |draft, text| {
            number(text, 1..=600_000).map(|ms| draft.config.election_timeout_ms = ms)
        },
    },
    Setting {
        flag: "lease-reads",
        value_name: "",
        help: "Serve reads under a leader lease, without a quorum round trip for each read. Reads \
               stay linearizable unless one node's clock runs 10% faster than another's or stops, \
               as in a paused virtual machine. Use the same value on every node",
        set: |draft, text| switch(text).map(|leases| draft.config.lease_reads = leases),
    },
    Setting {
        flag: "stale-reads-max",
        value_name: "TIME",
        help: "Fail stale and serializable reads while this node may lack a write that was \
               acknowledged longer ago than this, from 100ms to 24h. Allow at least four round \
               trips to the leader [default: no limit]",
        set: |draft, text| staleness(text).map(|time| draft.config.stale_reads_max = Some(time)),
    },
    Setting {
        flag: "client-threads",
        value_name: "N",
        help: "Number of threads that serve clients; 0 means one per core, up to 8 [default: 0]",
        set: |draft, text| number(text, 0..=256).map(|count| draft.config.client_threads = count),
    },
    Setting {
        flag: "recent-bytes-max",
        value_name: "SIZE",
        help: "Memory for caching the tail of the log, so that recent entries are read \
               without disk I/O. The cache fills as the node writes; 0 keeps only data that is not \
               yet durable [default: 32MiB, or 1/32 of the memory budget if that is smaller]",
        set: |draft, text| memory(text).map(|bytes| draft.recent_bytes_max = Some(bytes)),
    },
    Setting {
        flag: "cache-bytes-max",
        value_name: "SIZE",
        help: "Maximum memory for caching values; 0 disables the caches. They shrink when memory is \
               short [default: what the memory budget leaves]",
        set: |draft, text| {
            memory(text).map(|bytes| draft.config.memory_settings.cache_bytes_max = Some(bytes))
        },
    },
    Setting {
        flag: "clean-below-percent",
        value_name: "N",
        help: "Garbage collection threshold, 0 to 70. Mostly empty log files are reclaimed while \
               live data is below this percentage of the files that are kept only for their \
               values; 0 disables garbage collection [default: 60]",
        set: |draft, text| {
            number(text, 0..=70).map(|percent| draft.config.clean_below_percent = percent)
        },
    },
    Setting {
        flag: "clean-bytes-per-second",
        value_name: "SIZE",
        help: "Rate at which garbage collection copies live values on an idle node. The rate rises \
               with the write load [default: 8MiB]",
        set: |draft, text| {
            size(text, 0..=1 << 40).map(|bytes| draft.config.clean_bytes_per_second = bytes)
        },
    },
    Setting {
        flag: "scrub-bytes-per-second",
        value_name: "SIZE",
        help: "Rate at which the scrubber checks sealed log files and checkpoints for corruption, \
               in at most one pass per hour; 0 disables the scrubber, and each start then verifies \
               all retained log [default: 4MiB]",
        set: |draft, text| {
            size(text, 0..=1 << 40).map(|bytes| draft.config.scrub_bytes_per_second = bytes)
        },
    },
    Setting {
        flag: "recovery-threads",
        value_name: "N",
        help: "Number of threads that decode the checkpoint at startup; 0 means one per core, up \
               to 8 [default: 0]",
        set: |draft, text| number(text, 0..=256).map(|count| draft.config.recovery_threads = count),
    },
];

pub(super) fn automatic_history() -> HistoryLimits {
    HistoryLimits { is_age_automatic: true, ..HistoryLimits::default() }
}

fn history(text: &str) -> Result<Option<HistoryLimits>, String> {
    match text {
        "keep" => return Ok(Some(HistoryLimits::UNLIMITED)),
        "auto" => return Ok(Some(automatic_history())),
        _ => {}
    }
    if let Some(count) = text.strip_suffix("revisions") {
        let revisions = number(count.trim_end(), 1..=u64::MAX)
            .map_err(|_| "at least one revision, as in 1000revisions".to_owned())?;
        return Ok(Some(HistoryLimits { age_ms: u64::MAX, revisions, ..HistoryLimits::default() }));
    }
    let age = parse_duration(text).map_err(|allowed| {
        format!("{allowed}; or a count such as 1000revisions, `keep` or `auto`")
    })?;
    let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
    Ok(Some(HistoryLimits { age_ms, ..HistoryLimits::default() }))
}
