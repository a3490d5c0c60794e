//! Commands for hashes. HTTP clients see them as maps.

use crate::adapters::resp::protocol::reply::{CommandError, Reply};
use crate::domain::data::{Element, string};
use crate::domain::{Key, KeyType};
use crate::ports::{ClientError, Refusal};

use super::context::{Context, Done, float, integer, is};
use super::events::Class;
use super::members;
use super::strings::add_float_text;

/// A field, if the key is a hash or does not exist.
fn field(c: &mut Context<'_>, key: &Key, name: &[u8]) -> Result<Key, CommandError> {
    c.has_type(key, KeyType::Map)?;
    Ok(key.with_member(name)?)
}

fn push(reply: &mut Reply, field: &Element<'_>) {
    reply.bulk(field.value());
}

/// `HSET`, `HMSET` and `HSETNX`.
pub(crate) fn hset(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (if_absent, returns_ok) = (is(a[0], "hsetnx"), is(a[0], "hmset"));
    if !a.len().is_multiple_of(2) {
        let name = String::from_utf8_lossy(a[0]).to_lowercase();
        return Err(format!("ERR wrong number of arguments for '{name}' command").into());
    }
    let key = c.key(a[1])?;
    c.has_type(&key, KeyType::Map)?;
    let mut new = 0;
    for pair in a[2..].chunks_exact(2) {
        let field = key.with_member(pair[0])?;
        let is_new = c.data.get(&field).is_none();
        new += i64::from(is_new);
        if is_new || !if_absent {
            c.data.set(&field, string::value(pair[1], None))?;
        }
    }
    if new > 0 || !if_absent {
        c.notify(Class::Hash, "hset", &key);
    }
    if returns_ok {
        c.reply.ok();
    } else {
        c.reply.integer(new);
    }
    Ok(())
}

pub(crate) fn hget(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let fields = c.hash(&c.key(a[1])?)?;
    let value = fields.get(a[2]);
    if is(a[0], "hget") {
        c.reply.optional(value);
    } else if is(a[0], "hexists") {
        c.reply.boolean(value.is_some());
    } else {
        c.reply.count(value.map_or(0, |value| value.len()));
    }
    Ok(())
}

pub(crate) fn hmget(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let fields = c.hash(&c.key(a[1])?)?;
    c.reply.array(a.len() - 2);
    for name in &a[2..] {
        c.reply.optional(fields.get(name));
    }
    Ok(())
}

/// `HGETALL`, `HKEYS` and `HVALS`.
pub(crate) fn hgetall(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let (fields, values) = (!is(a[0], "hvals"), !is(a[0], "hkeys"));
    let members = c.collection(&c.key(a[1])?, KeyType::Map)?;
    if fields && values {
        c.reply.map(members.len());
    } else {
        c.reply.array(members.len());
    }
    for member in members.fields(0..members.len()) {
        if fields {
            c.reply.bulk(member.name());
        }
        if values {
            push(&mut c.reply, &member);
        }
    }
    Ok(())
}

pub(crate) fn hlen(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let len = c.hash(&c.key(a[1])?)?.len();
    c.reply.count(len);
    Ok(())
}

pub(crate) fn hdel(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    members::remove(c, a, KeyType::Map)
}

pub(crate) fn hincrby(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let by = integer(a[3])?;
    let key = c.key(a[1])?;
    let field = field(c, &key, a[2])?;
    let number = c.data.increment(&field, by).map_err(|error| match error {
        ClientError::Refused(Refusal::NotANumber) => {
            CommandError::new("ERR hash value is not an integer")
        }
        other => other.into(),
    })?;
    c.notify(Class::Hash, "hincrby", &key);
    c.reply.integer(number);
    Ok(())
}

pub(crate) fn hincrbyfloat(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    let by = float(a[3])?;
    if by.is_infinite() {
        return Err(CommandError::new("ERR value is NaN or Infinity"));
    }
    let key = c.key(a[1])?;
    let field = field(c, &key, a[2])?;
    let found = c.data.get(&field);
    let text = add_float_text(
        found.as_ref().map(|it| it.value.as_bytes()),
        by,
        CommandError::new("ERR hash value is not a float"),
    )?;
    c.data.set(&field, string::value(text.as_bytes(), None))?;
    if let Some(until) = found.and_then(|it| it.expires) {
        c.data.expire(&field, Some(until));
    }
    c.notify(Class::Hash, "hincrbyfloat", &key);
    c.reply.bulk(text);
    Ok(())
}

pub(crate) fn hscan(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    members::scan(c, a, KeyType::Map, Some(push))
}

pub(crate) fn hrandfield(c: &mut Context<'_>, a: &[&[u8]]) -> Done {
    members::random_reply(c, a, KeyType::Map, "WITHVALUES", push)
}
