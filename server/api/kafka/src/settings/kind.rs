//! The types of settings, and the parsing of their values.

use std::collections::BTreeSet;

/// The type of a setting, with the values that Kafka allows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Boolean,
    /// One of these words.
    Choice(&'static [&'static str]),
    /// A 32-bit number with this minimum and this maximum.
    Int(i32, i32),
    /// A 64-bit number with this minimum.
    Long(i64),
    /// A number from 0 to 1.
    Ratio,
    /// Items that are separated by commas.
    List,
}

impl Kind {
    /// Returns the number with which `DescribeConfigs` names the type.
    pub(crate) fn code(self) -> i8 {
        match self {
            Kind::Boolean => 1,
            Kind::Choice(_) => 2,
            Kind::Int(..) => 3,
            Kind::Long(_) => 5,
            Kind::Ratio => 6,
            Kind::List => 7,
        }
    }

    /// Returns the canonical form of a value, or the reason why it is invalid.
    pub(super) fn parse(self, text: &str) -> Result<String, String> {
        let text = text.trim();
        let integer = |min: i64, max: i64| {
            let number = text.parse().ok().filter(|it| (min..=max).contains(it));
            (number.map(|it: i64| it.to_string()), format!("an integer from {min} to {max}"))
        };
        let (value, expected) = match self {
            Kind::Boolean => {
                let word = ["true", "false"].into_iter().find(|it| it.eq_ignore_ascii_case(text));
                (word.map(str::to_owned), "`true` or `false`".to_owned())
            }
            Kind::Choice(words) => {
                let word = words.contains(&text).then(|| text.to_owned());
                (word, format!("one of {}", words.join(", ")))
            }
            Kind::Int(min, max) => integer(min.into(), max.into()),
            Kind::Long(min) => integer(min, i64::MAX),
            Kind::Ratio => {
                let ratio = text.parse().ok().filter(|it| (0.0..=1.0).contains(it));
                (
                    ratio.map(
                        |it: f64| {
                            if it.fract() == 0.0 { format!("{it:.1}") } else { it.to_string() }
                        },
                    ),
                    "a number from 0 to 1".to_owned(),
                )
            }
            Kind::List => {
                let mut seen = BTreeSet::new();
                return Ok(items(text).filter(|it| seen.insert(*it)).collect::<Vec<_>>().join(","));
            }
        };
        value.ok_or_else(|| format!("the value must be {expected}, not `{text}`"))
    }
}

/// Iterates over the items of a list.
pub(crate) fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}
