//! The first step of every open: reads or creates `META`, and gives the disk its cipher. A missing
//! or wrong key must fail here, because recovery would mistake ciphertext for corruption.

use std::path::Path;
use std::sync::Arc;

use super::Opening;
use crate::disk::Disk;
use crate::disk::encrypted::Encrypted;
use crate::disk::refusal::Refusing;
use crate::error::OpenError;
use crate::format::{CHECKPOINT_DIR, FEATURE_ENCRYPTED, FORMAT_VERSION, META_PATH, SLOT_DIR};
use crate::keyring::{self, Keyring, Unlocked};
use crate::meta::{self, Loaded};
use crate::options::Options;
use crate::types::{Identity, Meta};

/// Checks that `keyring` opens the directory whose `META` is `meta`. A plaintext directory opens
/// only without a keyring.
pub fn check_keyring(
    meta: &Meta,
    dir_for_messages: &Path,
    keyring: Option<&dyn Keyring>,
) -> Result<(), OpenError> {
    unlock(meta, dir_for_messages, keyring).map(drop)
}

fn unlock(
    meta: &Meta,
    dir: &Path,
    keyring: Option<&dyn Keyring>,
) -> Result<Option<Unlocked>, OpenError> {
    keyring::unlock(meta.data_key.as_ref(), keyring)
        .map_err(|mismatch| OpenError::Key { dir: dir.display().to_string(), mismatch })
}

impl<'a> Opening<'a> {
    /// Starts to open the directory whose `META` is `loaded`.
    pub(super) fn unlock<D: Disk>(
        disk: &'a mut Refusing<Encrypted<D>>,
        dir: &Path,
        loaded: Loaded,
        keyring: Option<&dyn Keyring>,
    ) -> Result<(Opening<'a>, Meta), OpenError> {
        let Loaded { meta, has_both_copies, damage } = loaded;
        let data_key = unlock(&meta, dir, keyring)?.map(|Unlocked { cipher, rewrapped }| {
            disk.inner().set_cipher(cipher);
            rewrapped
        });
        let mut opening = Opening::new(disk, dir);
        opening.report.meta_damage = damage;
        let needs_repair = !has_both_copies && !meta::is_too_large_for_copy(&meta);
        if needs_repair || data_key != meta.data_key {
            opening.next_meta = Some(Meta { data_key, ..meta.clone() });
        }
        Ok((opening, meta))
    }

    /// Starts to inspect a directory, which must have a `META`.
    pub(super) fn existing<D: Disk>(
        disk: &'a mut Refusing<Encrypted<D>>,
        dir: &Path,
        keyring: Option<&dyn Keyring>,
    ) -> Result<(Opening<'a>, Meta), OpenError> {
        let loaded = Opening::new(disk, dir).load_meta()?;
        Opening::unlock(disk, dir, loaded, keyring)
    }

    pub(super) fn load_meta(&mut self) -> Result<Loaded, OpenError> {
        meta::load(&mut self.io, &self.dir)
    }

    /// Reads `META`, or creates it in an empty directory. Also returns whether it was created.
    pub(super) fn load_or_create_meta(
        &mut self,
        options: &Options,
        identity: Identity,
    ) -> Result<(Loaded, bool), OpenError> {
        if self.io.list("")?.iter().any(|name| name == META_PATH) {
            let loaded = self.load_meta()?;
            self.check_meta(&loaded.meta, options, identity)?;
            return Ok((loaded, false));
        }
        self.reject_files_without_meta()?;
        let data_key = options.keyring.as_deref().map(Keyring::generate).transpose();
        let data_key = data_key.map_err(|source| OpenError::Io {
            what: "generate a data key".to_owned(),
            source: Arc::new(source),
        })?;
        let Identity { node, incarnation, log_id } = identity;
        let meta = Meta {
            format: FORMAT_VERSION + if data_key.is_some() { FEATURE_ENCRYPTED } else { 0 },
            log_id,
            node,
            incarnation,
            slot_bytes: options.slot_bytes,
            slots_min: 0,
            closed_seq: 0,
            data_key,
            application: Vec::new(),
        };
        meta::store(&mut self.io, &meta)?;
        Ok((Loaded { meta, has_both_copies: true, damage: None }, true))
    }

    fn check_meta(
        &self,
        meta: &Meta,
        options: &Options,
        identity: Identity,
    ) -> Result<(), OpenError> {
        let dir = self.dir.clone();
        if meta.node != identity.node {
            let (found, expected) = (meta.node, identity.node);
            return Err(OpenError::WrongNode { dir, found, expected });
        }
        if meta.slot_bytes != options.slot_bytes {
            let (found, expected) = (meta.slot_bytes, options.slot_bytes);
            return Err(OpenError::WrongSlotBytes { dir, found, expected });
        }
        Ok(())
    }

    /// Rejects a directory that has log or checkpoint files but no `META`, because those files may
    /// be the only copy of the data.
    fn reject_files_without_meta(&mut self) -> Result<(), OpenError> {
        let names = self.io.list("")?;
        for dir in [SLOT_DIR, CHECKPOINT_DIR] {
            if !names.iter().any(|name| name == dir) {
                continue;
            }
            if let Some(name) = self.io.list(dir)?.first() {
                let found = format!("{dir}/{name}");
                return Err(OpenError::MetaMissing { dir: self.dir.clone(), found });
            }
        }
        Ok(())
    }
}
