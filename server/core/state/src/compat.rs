//! Names that earlier releases exported, kept so that dependent crates still compile. Code in this
//! workspace must not use them.

use std::sync::Arc;

use bytes::BytesMut;
use engine::tree::Hint;
use engine::{Location, ValueRequest};

use crate::{
    AccessControl, Applied, ApplyBudget, ApplyError, CommandRef, Credential, DeferredDrop, Denial,
    EntryBuilder, EntrySource, ItemRef, Permission, Progress, ReceivedPrefix, Restorer, Retention,
    RevisionMeta, State, UserPermissions, Verb, set_principal,
};

pub fn sign_command(user: u64, command: &mut BytesMut) {
    set_principal(user, Credential::NONE, command);
}

#[doc(hidden)]
impl CommandRef<'_> {
    pub fn refused(&self, permits: impl Fn(&Permission<'_>) -> bool) -> Option<Denial> {
        self.first_denial(permits)
    }
}

#[doc(hidden)]
impl EntryBuilder {
    pub fn takes(&self, encoded_command: &[u8]) -> bool {
        self.accepts(encoded_command)
    }
}

#[doc(hidden)]
impl ItemRef<'_> {
    pub fn wanted(&self, key: &[u8]) -> Option<ValueRequest> {
        self.value_request(key)
    }
}

#[doc(hidden)]
impl ApplyBudget {
    pub const fn of(keys_max: u64) -> ApplyBudget {
        Self::new(keys_max)
    }
}

#[doc(hidden)]
impl Restorer {
    pub fn on_threads(threads: usize) -> Restorer {
        Self::with_threads(threads)
    }

    pub fn of_peer(batch_bytes_max: usize) -> Restorer {
        Self::for_peer(batch_bytes_max)
    }

    pub fn resumes(&mut self, is_resuming: bool) {
        self.set_resuming(is_resuming);
    }

    pub fn arrived(&mut self) -> Option<&mut ReceivedPrefix> {
        self.received()
    }

    pub fn pass_over(&mut self, bytes: &[u8]) {
        self.record_raw(bytes);
    }

    pub fn placed(&mut self, place: Location) {
        self.set_batch_location(place);
    }

    pub fn is_placed(&self) -> bool {
        self.all_values_stored()
    }
}

#[doc(hidden)]
impl AccessControl {
    pub fn has_users(&self) -> bool {
        self.is_enforced()
    }

    pub fn number_of(&self, name: &str) -> Option<u64> {
        self.user_id(name)
    }

    pub fn name_of(&self, user: u64) -> Option<&str> {
        self.user_name(user)
    }

    pub fn knows(&self, user: u64) -> bool {
        self.user_exists(user)
    }

    pub fn of_user(&self, user: u64) -> Option<&Arc<UserPermissions>> {
        self.permissions_of(user)
    }
}

#[doc(hidden)]
impl Verb {
    pub fn has_names(self) -> bool {
        self.is_scoped()
    }
}

#[doc(hidden)]
impl State {
    pub fn jump_ahead(&mut self, unix_seconds: u64) {
        self.bump_revision(unix_seconds);
    }

    pub fn readers(&self) -> impl Iterator<Item = (&[u8], u64)> {
        self.consumers()
    }

    pub fn view_is_sound(&self) -> bool {
        self.view_is_valid()
    }

    pub fn view_remains(&mut self) -> Option<DeferredDrop> {
        self.view_release_streamed()
    }

    pub fn compared(&self, payload: &[u8]) -> Vec<ValueRequest> {
        self.values_to_load(payload)
    }

    pub fn compared_later(&self, payload: &[u8]) -> Vec<ValueRequest> {
        self.values_to_prefetch(payload).into_iter().map(|value| value.request).collect()
    }

    pub fn takes_portions(&self, payload: &[u8], budget: &ApplyBudget) -> bool {
        self.exceeds_budget(payload, budget)
    }

    pub fn apply_portion(
        &mut self,
        index: u64,
        source: &EntrySource<'_>,
        budget: &mut ApplyBudget,
        out: &mut Vec<Applied>,
    ) -> Result<Progress, ApplyError> {
        self.apply_step(index, source, budget, out)
    }

    pub fn take_remains(&mut self) -> Option<DeferredDrop> {
        self.take_deferred_drop()
    }

    pub fn warm<'a>(&self, requests: usize, keys: impl Iterator<Item = &'a [u8]>) -> Vec<Hint> {
        self.prefetch(requests, keys)
    }

    pub fn prefetch_znodes<'a>(&self, requests: usize, paths: impl Iterator<Item = &'a [u8]>) {
        for hint in self.locate_znodes(requests, paths) {
            self.prefetch_value(hint);
        }
    }

    pub fn dismantle(self) -> impl Iterator<Item = DeferredDrop> {
        self.into_deferred_drops()
    }

    pub fn stamp_of(&self, revision: u64) -> RevisionMeta {
        self.revision_meta(revision)
    }

    pub fn compactable_beside(&self, scan: Option<u64>, keep: &Retention) -> Option<u64> {
        self.compactable_with_pins(scan, keep)
    }

    pub fn lies_at(&self, key: &[u8], location: Location, checksum: u32) -> bool {
        self.is_stored_at(key, location, checksum)
    }

    pub fn lies_at_hinted(&self, key: (&[u8], Hint), location: Location, checksum: u32) -> bool {
        self.is_stored_at_hinted(key, location, checksum)
    }

    pub fn first_end_ms(&self) -> Option<u64> {
        self.next_expiry_ms()
    }

    pub fn rights(&self) -> &Arc<AccessControl> {
        self.access_control()
    }

    pub fn rights_changes(&self) -> u64 {
        self.access_control_version()
    }
}
