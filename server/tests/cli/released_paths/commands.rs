//! Checks at compile time that the public paths of `server::commands` in release 0.1.1 still
//! resolve.

use super::any;

fn commands_access_can_i() {
    use server::commands::access::can_i::{Args, run};
}

fn commands_access_role() {
    use server::commands::access::role::{Args, run};
}

fn commands_access_secret() {
    use server::commands::access::secret::{ask, from_file, renewed_in};
}

fn commands_access_user() {
    use server::commands::access::user::{Args, run};
}

fn commands_backup() {
    use server::commands::backup::{Args, backup_decode, run};
}

fn commands_cert() {
    use server::commands::cert::{Args, run};
}

fn commands_compact() {
    use server::commands::compact::{Args, run};
}

fn commands_completions() {
    use server::commands::completions::{Args, run};
}

fn commands_config() {
    use server::commands::config::{Args, run};
}

fn commands_connect() {
    use server::commands::connect::{
        Cluster, ConnectArgs, FreshnessArgs, RevisionArgs, block_on, bytes_of, duration_arg,
        duration_within, needs_upgrade, revision_arg, settle_leading_options, shown, unexpected,
        word_parser,
    };
    fields! { ConnectArgs: timeout }
    associated! { ConnectArgs: cluster names_endpoints }
    fields! { Cluster: client endpoints }
    associated! { Cluster: read }
    associated! { RevisionArgs: revision }
    associated! { FreshnessArgs: consistency }
}

fn commands_count() {
    use server::commands::count::{Args, run};
}

fn commands_debug() {
    use server::commands::debug::{Args, run};
}

fn commands_del() {
    use server::commands::del::{Args, run};
}

fn commands_dev() {
    use server::commands::dev::{Args, run};
}

fn commands_doctor() {
    use server::commands::doctor::{Args, run};
}

fn commands_elect() {
    use server::commands::elect::{Args, run};
}

fn commands_events() {
    use server::commands::events::{Follower, change, line, object, outlast, verb};
    associated! { Follower: watch mirror next next_whole revision }
}

fn commands_exec() {
    use server::commands::exec::{
        Args, NAME, ParentArgs, Place, command, end_interrupted, exit_after, own_program,
        parent_flag, run, show_name,
    };
    associated! { ParentArgs: die_with_parent }
    variants! { Place: Background Foreground }
}

fn commands_get() {
    use server::commands::get::{Args, Values, item_json, item_row, run};
    variants! { Values: Shown Left }
    associated! { Values: headings }
}

fn commands_history() {
    use server::commands::history::{Args, run};
}

fn commands_lock() {
    use server::commands::lock::{Args, run};
}

fn commands_locks() {
    use server::commands::locks::{Args, run};
}

fn commands_member() {
    use server::commands::member::{Args, run};
}

fn commands_outcome() {
    use server::commands::outcome::{Exit, Failure, WHO_ASKS};
    variants! { Exit: Done Failed Usage NotFound ConditionFalse Unavailable Of(0) }
    associated! { Exit: code }
    fields! { Failure: exit message hint code }
    let _ = <Failure>::new(any(), "");
    let _ = <Failure>::usage("");
    let _ = <Failure>::failed("");
    let _ = <Failure>::hint(any(), "");
    let _ = <Failure>::hint_if(any(), any(), "");
}

fn commands_output() {
    use server::commands::output::{
        Format, ListFormat, ListOutputArgs, Listing, Output, OutputArgs, insert_bytes, reader_gone,
    };
    variants! { Format: Plain Json }
    variants! { ListFormat: Plain Json Table }
    fields! { OutputArgs: format }
    fields! { ListOutputArgs: format }
    associated! { Output: stdout write line json }
    associated! { Listing: stdout finish }
    let _ = <Listing>::write::<u8>(any(), any(), |_, _| (), |_| any(), |_| any());
}

fn commands_put() {
    use server::commands::put::{Args, run};
}

fn commands_range() {
    use server::commands::range::{Args, KeysArgs, RangeArgs, list, run};
    associated! { KeysArgs: range }
    associated! { RangeArgs: range }
}

fn commands_serve() {
    use server::commands::serve::{Args, run};
}

fn commands_session() {
    use server::commands::session::{Args, run};
}

fn commands_settings() {
    use server::commands::settings::ConfigArgs;
    associated! { ConfigArgs: load read }
}

fn commands_shell() {
    use server::commands::shell::word;
}

fn commands_signals() {
    use server::commands::signals::{Signals, exit_of, is_ignored};
    associated! { Signals: catch catch_all next }
}

fn commands_status() {
    use server::commands::status::{Args, run};
}

fn commands_table() {
    use server::commands::table::{Table, cell};
    associated! { Table: new lines }
}

fn commands_tail() {
    use server::commands::tail::{Args, run};
}

fn commands_terminal() {
    use server::commands::terminal::{Terminal, in_pipeline, without};
    associated! { Terminal: open is_ours take give_to }
}

fn commands_top() {
    use server::commands::top::{Args, run};
}

fn commands_txn() {
    use server::commands::txn::{Args, run};
}

fn commands_wal() {
    use server::commands::wal::{Args, run};
}

fn commands_watch() {
    use server::commands::watch::{Args, run};
}
