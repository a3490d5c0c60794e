//! `bit`: bitwise operations, as in `LuaBitOp`. All numbers are signed 32-bit integers.

use mlua::{Lua, Table, Variadic};

/// The lowest 32 bits of a number.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "it is in the range of the type"
)]
fn to_bits(number: f64) -> i32 {
    (number.round_ties_even().rem_euclid(4_294_967_296.0) as u32).cast_signed()
}

pub(crate) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let one = |name: &str, operation: fn(i32) -> i32| {
        let call = move |_: &Lua, number: f64| Ok(operation(to_bits(number)));
        library.raw_set(name, lua.create_function(call)?)
    };
    one("tobit", |bits| bits)?;
    one("bnot", |bits| !bits)?;
    one("bswap", i32::swap_bytes)?;
    let all = |name: &str, operation: fn(i32, i32) -> i32| {
        let call = move |_: &Lua, (first, others): (f64, Variadic<f64>)| {
            Ok(others.iter().fold(to_bits(first), |bits, next| operation(bits, to_bits(*next))))
        };
        library.raw_set(name, lua.create_function(call)?)
    };
    all("band", |a, b| a & b)?;
    all("bor", |a, b| a | b)?;
    all("bxor", |a, b| a ^ b)?;
    let shift = |name: &str, operation: fn(i32, u32) -> i32| {
        let call = move |_: &Lua, (number, by): (f64, f64)| {
            Ok(operation(to_bits(number), to_bits(by).cast_unsigned() & 31))
        };
        library.raw_set(name, lua.create_function(call)?)
    };
    shift("lshift", |bits, by| bits << by)?;
    shift("rshift", |bits, by| (bits.cast_unsigned() >> by).cast_signed())?;
    shift("arshift", |bits, by| bits >> by)?;
    shift("rol", i32::rotate_left)?;
    shift("ror", i32::rotate_right)?;
    let to_hex = |_: &Lua, (number, digits): (f64, Option<i32>)| {
        let digits = digits.unwrap_or(8);
        let text = format!("{:08x}", to_bits(number));
        let width = usize::try_from(digits.unsigned_abs()).unwrap_or_default().min(8);
        let text = text.get(8 - width..).unwrap_or_default().to_owned();
        Ok(if digits < 0 { text.to_uppercase() } else { text })
    };
    library.raw_set("tohex", lua.create_function(to_hex)?)?;
    Ok(library)
}
