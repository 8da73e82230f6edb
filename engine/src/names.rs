//! Recognizes the names of log files and checkpoints, which [`crate::format`] builds.

use crate::format::{CHECKPOINT_DIR, SLOT_DIR, SPARE_PATH, TAIL_PATH};

/// Whether `name`, in the directory of the slots, is the tail file.
pub(crate) fn is_tail(name: &str) -> bool {
    TAIL_PATH.split_once('/') == Some((SLOT_DIR, name))
}

pub(crate) enum SlotName {
    Slot,
    Temporary,
    Tombstone,
}

pub(crate) fn slot_number(name: &str) -> Option<(u32, SlotName)> {
    let (digits, kind) = match name.split_once('.')? {
        (digits, "seg") => (digits, SlotName::Slot),
        (digits, "tmp") => (digits, SlotName::Temporary),
        (digits, "del") => (digits, SlotName::Tombstone),
        _ => return None,
    };
    let number = u32::from_str_radix(digits, 16).ok()?;
    (format!("{number:08x}") == digits).then_some((number, kind))
}

pub(crate) enum CheckpointName {
    Durable(u64),
    Temporary,
    Spare,
    Quarantined,
    /// One file of a partially received snapshot: the snapshot's index and the part's number.
    Part(u64, u32),
}

pub(crate) fn checkpoint_name(name: &str) -> Option<CheckpointName> {
    if SPARE_PATH.strip_prefix(CHECKPOINT_DIR).and_then(|spare| spare.strip_prefix('/'))
        == Some(name)
    {
        return Some(CheckpointName::Spare);
    }
    let (digits, kind) = name.split_once('.')?;
    let index = u64::from_str_radix(digits, 16).ok()?;
    if format!("{index:016x}") != digits {
        return None;
    }
    match kind {
        "ckpt" => Some(CheckpointName::Durable(index)),
        kind if kind.starts_with("ckpt.bad.") => Some(CheckpointName::Quarantined),
        kind if kind.strip_suffix(".tmp").is_some() => Some(CheckpointName::Temporary),
        kind => {
            let digits = kind.strip_prefix("part.")?;
            let number = digits.parse().ok().filter(|number: &u32| number.to_string() == digits)?;
            Some(CheckpointName::Part(index, number))
        }
    }
}

/// Whether `path` is a log file or checkpoint that does not have its final name yet.
pub(crate) fn is_temporary(path: &str) -> bool {
    match path.split_once('/') {
        Some((SLOT_DIR, name)) => matches!(slot_number(name), Some((_, SlotName::Temporary))),
        Some((CHECKPOINT_DIR, name)) => {
            matches!(checkpoint_name(name), Some(CheckpointName::Temporary | CheckpointName::Spare))
        }
        Some(_) | None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_file_names_are_recognized() {
        for name in ["0.seg", "0000000g.seg", "00000001.seg.bak", "00000001", "0000000A.seg"] {
            assert!(slot_number(name).is_none(), "{name}");
        }
        assert!(matches!(slot_number("0000000a.seg"), Some((10, SlotName::Slot))));
        assert!(matches!(slot_number("0000000a.tmp"), Some((10, SlotName::Temporary))));
        assert!(matches!(slot_number("0000000a.del"), Some((10, SlotName::Tombstone))));
        for name in ["1.ckpt", "notes.tmp", "000000000000000a.old"] {
            assert!(checkpoint_name(name).is_none(), "{name}");
        }
        assert!(matches!(checkpoint_name("spare.tmp"), Some(CheckpointName::Spare)));
        let part = checkpoint_name("000000000000000a.part.12");
        assert!(matches!(part, Some(CheckpointName::Part(10, 12))));
        assert!(checkpoint_name("000000000000000a.part.012").is_none());
        let name = "000000000000000a.ckpt";
        assert!(matches!(checkpoint_name(name), Some(CheckpointName::Durable(10))));
    }
}
