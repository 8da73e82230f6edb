//! The syntax of znode paths.

/// The maximum length of a path, in bytes. The keys of a znode must fit in 4 KiB.
pub const BYTES_MAX: usize = 4_000;

/// The path of the root.
pub const ROOT: &[u8] = b"/";

/// Returns whether a znode can have this path: it is absolute, has no empty, `.` or `..` component,
/// and contains only the characters that ZooKeeper allows.
pub fn is_valid(path: &[u8]) -> bool {
    let Some(names) = path.strip_prefix(ROOT).filter(|_| path.len() <= BYTES_MAX) else {
        return false;
    };
    let is_name = |name: &[u8]| !matches!(name, b"" | b"." | b"..");
    names.is_empty()
        || is_plain(path)
        || names.split(|byte| *byte == b'/').all(is_name) && has_valid_text(names)
}

/// Returns the path up to its last slash, which is the parent's path if `path` is valid. The root
/// is its own parent. Returns `None` if the path has no slash, or contains a zero byte.
pub fn parent(path: &[u8]) -> Option<&[u8]> {
    let slash = path.iter().rposition(|byte| *byte == b'/').filter(|_| !path.contains(&0))?;
    Some(if slash == 0 { ROOT } else { &path[..slash] })
}

/// Returns whether an absolute path is printable ASCII, and has no name that is empty or starts with
/// a dot. Nearly all paths are, and this loop has no branches, so that it is vectorized.
fn is_plain(path: &[u8]) -> bool {
    let is_unusual = |(before, byte): (&u8, &u8)| {
        !matches!(byte, b' '..=b'~') | (*before == b'/') & matches!(byte, b'/' | b'.')
    };
    let has_unusual = path.iter().zip(&path[1..]).fold(false, |any, it| any | is_unusual(it));
    !has_unusual && !path.ends_with(b"/")
}

fn has_valid_text(text: &[u8]) -> bool {
    let is_allowed =
        |letter| matches!(letter, ' '..='~' | '\u{a0}'..='\u{d7ff}' | '\u{f900}'..='\u{ffef}');
    std::str::from_utf8(text).is_ok_and(|text| text.chars().all(is_allowed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_absolute_paths_with_plain_names_are_valid() {
        for path in ["/", "/a", "/a/b c", "/a/.b/..c/...", "/größe/\u{ffef}"] {
            assert!(is_valid(path.as_bytes()), "{path}");
        }
        let invalid =
            ["", "a", "//", "/a/", "/a//b", "/.", "/a/..", "/\0", "/\u{1}", "/\u{85}", "/😀"];
        for path in invalid {
            assert!(!is_valid(path.as_bytes()), "{path}");
        }
        assert!(!is_valid(b"/\xff") && !is_valid(&[ROOT, &[b'a'; BYTES_MAX]].concat()));
    }

    #[test]
    fn parent_ends_before_the_last_slash() {
        let parents = [&b"/a/b"[..], b"/a/", b"/a", b"/", b"a", b"/a\0/b"].map(parent);
        assert_eq!(parents, [Some(&b"/a"[..]), Some(b"/a"), Some(ROOT), Some(ROOT), None, None]);
    }
}
