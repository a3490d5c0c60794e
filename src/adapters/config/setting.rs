//! `Setting`: how one value is written, read and described. `settings!` makes a struct of such values.

use std::fmt::Debug;
use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use figment::value::{Dict, Empty, Value};

use crate::value_parsers;
use crate::value_parsers::{ValueError, in_range, parse_duration, quoted};

/// Declares a struct that is extracted from a mapping, and the list of its keys. The comment of a field is its help. The text before
/// a group of fields is their heading in the help.
macro_rules! settings {
    ($(#[$meta:meta])* struct $name:ident, $keys:ident $($($heading:literal)? {
        $(#[doc = $help:literal] $field:ident: $type:ty = $setting:expr;)*
    })*) => {
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq, Eq, serde::Deserialize)]
        #[serde(try_from = "Dict")]
        pub struct $name {
            $($(#[doc = $help] pub $field: $type,)*)*
        }

        pub(super) static $keys: std::sync::LazyLock<Vec<KeySpec>> = std::sync::LazyLock::new(|| {
            let mut keys = Vec::new();
            $(
                let heading = concat!($($heading)?);
                keys.extend([$(Setting::<$type>::named($setting, stringify!($field), heading, $help)),*]);
            )*
            keys
        });

        impl TryFrom<Dict> for $name {
            type Error = String;

            fn try_from(values: Dict) -> Result<Self, String> {
                Ok(Self { $($($field: Setting::<$type>::get(&$setting, stringify!($field), &values)?,)*)* })
            }
        }
    };
}
pub(super) use settings;

/// How text from a flag or an environment variable is converted. YAML has its own types.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Kind {
    /// `true` or `false`.
    Switch,
    /// A whole number if the text is one. Otherwise it stays text.
    Number,
    /// Always text.
    #[default]
    Text,
    /// Text. The flag can be repeated.
    List,
    /// A section of mappings in the file. It has no flag and no environment variable.
    Section,
}

type Read<T> = Box<dyn Fn(&Value) -> Result<T, ValueError> + Send + Sync>;

/// The metadata of a setting, independent of its type.
#[derive(Default)]
pub(super) struct KeySpec {
    pub(super) name: &'static str,
    /// The name with hyphens instead of underscores.
    pub(super) flag: String,
    pub(super) heading: &'static str,
    pub(super) help: &'static str,
    pub(super) kind: Kind,
    /// The placeholder for the value in the help.
    pub(super) placeholder: &'static str,
    /// Completes "expected ..." in error messages.
    pub(super) expected: String,
    pub(super) default: Option<&'static str>,
    pub(super) is_live: bool,
    pub(super) restricts_access: bool,
    derive: Option<fn(&Dict) -> Option<u64>>,
    canonical: Option<Read<String>>,
}

/// A setting of type `T`.
pub(super) struct Setting<T> {
    key: KeySpec,
    read: Read<T>,
}

impl KeySpec {
    pub(super) fn variable(&self) -> String {
        format!("LALLY_{}", self.name.to_ascii_uppercase())
    }

    /// Converts the text of a flag or an environment variable to a typed value.
    pub(super) fn typed(&self, text: &str) -> Value {
        match self.kind {
            Kind::Switch => text.parse::<bool>().map_or_else(|_| text.into(), Value::from),
            Kind::Number => text.parse::<u64>().map_or_else(|_| text.into(), Value::from),
            _ => text.into(),
        }
    }

    /// The value of the setting when it is not set. Empty if there is no default.
    pub(super) fn default_value(&self, others: &Dict) -> Value {
        let fixed = self.default.map(|text| self.typed(text));
        fixed.or_else(|| self.derive?(others).map(Value::from)).unwrap_or(Empty::None.into())
    }

    /// Validates a value and returns its canonical text. Equal values give the same text: `1GiB` is `1024MiB`.
    pub(super) fn canonical(&self, value: &Value) -> Result<String, ValueError> {
        self.canonical.as_ref().map_or(Ok(String::new()), |read| read(value))
    }
}

impl<T: Debug + 'static> Setting<T> {
    pub(super) fn new(
        kind: Kind,
        placeholder: &'static str,
        expected: impl Into<String>,
        read: impl Fn(&Value) -> Result<T, ValueError> + Send + Sync + 'static,
    ) -> Self {
        let key = KeySpec { kind, placeholder, expected: expected.into(), ..KeySpec::default() };
        Self { key, read: Box::new(read) }
    }

    /// Sets the default, in the form that the flag accepts.
    pub(super) fn or(mut self, default: &'static str) -> Self {
        self.key.default = Some(default);
        self
    }

    /// Computes the default. It may depend on the settings that are declared before this one.
    pub(super) fn or_derived(mut self, derive: fn(&Dict) -> Option<u64>) -> Self {
        self.key.derive = Some(derive);
        self
    }

    /// Uses the type's `Default` value if the setting is not set.
    pub(super) fn or_default(self) -> Self
    where
        T: Default,
    {
        self.optional().map(Option::unwrap_or_default)
    }

    pub(super) fn optional(self) -> Setting<Option<T>> {
        let Self { key, read } = self;
        let read = move |value: &Value| value.to_empty().is_none().then(|| read(value)).transpose();
        Setting { key, read: Box::new(read) }
    }

    pub(super) fn map<U: 'static>(self, convert: fn(T) -> U) -> Setting<U> {
        let Self { key, read } = self;
        Setting { key, read: Box::new(move |value| read(value).map(convert)) }
    }

    /// Marks the setting as reloadable: a reload applies it to new requests and connections. Others need a restart.
    pub(super) fn live(mut self) -> Self {
        self.key.is_live = true;
        self
    }

    /// Marks a security setting. An empty value is then an error, so that a template with an empty variable does not
    /// open a node to everyone.
    pub(super) fn restricts_access(mut self) -> Self {
        self.key.restricts_access = true;
        self
    }

    pub(super) fn named(
        self,
        name: &'static str,
        heading: &'static str,
        help: &'static str,
    ) -> KeySpec {
        let Setting { key, read } = self.map(|value| format!("{value:?}"));
        KeySpec { name, flag: name.replace('_', "-"), heading, help, canonical: Some(read), ..key }
    }

    /// Reads the setting from a mapping. An error is the end of a sentence that begins with the name of the mapping.
    pub(super) fn get(&self, name: &str, values: &Dict) -> Result<T, ValueError> {
        match values.get(name) {
            Some(value) => (self.read)(value).map_err(|wrong| format!(", {name}: {wrong}")),
            None => {
                (self.read)(&self.key.default_value(values)).map_err(|_| format!(" has no {name}"))
            }
        }
    }
}

pub(super) fn switch() -> Setting<bool> {
    Setting::new(Kind::Switch, "BOOL", "true or false", value_parsers::switch)
}

pub(super) fn path(of: &str) -> Setting<PathBuf> {
    Setting::new(Kind::Text, "PATH", format!("the path of {of}"), value_parsers::path)
}

pub(super) fn count<T: TryFrom<u64> + Debug + 'static>(min: u64, max: u64) -> Setting<T> {
    let read = move |value: &Value| in_range(value_parsers::integer(value)?, min, max, value);
    Setting::new(Kind::Number, "N", format!("a whole number from {min} to {max}"), read)
}

pub(super) fn size<T: TryFrom<u64> + Debug + 'static>(min: u64, max: u64) -> Setting<T> {
    let [from, to] = [min, max].map(|bytes| format!("{:.0}", ByteSize(bytes)).replace(' ', ""));
    let range =
        if max == u64::MAX { format!("of {from} or more") } else { format!("from {from} to {to}") };
    let expected = format!("a size {range}: bytes, or a whole number with KiB, MiB or GiB");
    let read = move |value: &Value| in_range(value_parsers::size(value)?, min, max, value);
    Setting::new(Kind::Number, "SIZE", expected, read)
}

pub(super) fn duration(min: &'static str, max: &'static str) -> Setting<Duration> {
    Setting::new(Kind::Text, "DURATION", format!("a duration from {min} to {max}"), move |value| {
        in_range(value_parsers::duration(value)?, parse_duration(min)?, parse_duration(max)?, value)
    })
}

/// A setting that accepts one of `words`. `what` describes it in error messages.
pub(super) fn choice<T: Copy + Debug + Sync>(
    placeholder: &'static str,
    what: &'static str,
    words: &'static [(T, &str)],
) -> Setting<T> {
    Setting::new(Kind::Text, placeholder, one_of(words), move |value| {
        let text = value_parsers::text(value)?;
        let found = words.iter().find(|(_, word)| *word == text);
        found.map(|(it, _)| *it).ok_or_else(|| format!("{} is not {what}", quoted(text)))
    })
}

/// Lists words as in "a, b or c".
pub(super) fn one_of<T>(words: &[(T, &str)]) -> String {
    let mut words: Vec<_> = words.iter().map(|(_, word)| *word).collect();
    let last = words.pop().unwrap_or_default();
    format!("{} or {last}", words.join(", "))
}
