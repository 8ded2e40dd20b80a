//! `math.random` and `math.randomseed` for scripts. Like Redis, they use the generator of `lrand48`, so a seed gives the same numbers.

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Lua, MultiValue, Table};

use super::convert::{bad_argument, expected, located, number};

const MULTIPLIER: u64 = 0x5_deec_e66d;
const INCREMENT: u64 = 0xb;
const MASK: u64 = (1 << 48) - 1;
/// The lowest 16 bits of the state after seeding, as `srand48` sets them.
const SEED_LOW: u64 = 0x330e;

/// State of the generator: 48 bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Random(u64);

impl Random {
    /// A generator whose state is the lowest 48 of these bits.
    #[must_use]
    pub fn at(bits: u64) -> Random {
        Random(bits & MASK)
    }

    /// As `srand48`.
    fn seeded(seed: i32) -> Random {
        Random(u64::from(seed.cast_unsigned()) << 16 | SEED_LOW)
    }

    /// The next number, at least 0 and less than 1.
    fn next(&mut self) -> f64 {
        self.0 = self.0.wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT) & MASK;
        let most = i32::MAX.cast_unsigned();
        let drawn = u32::try_from(self.0 >> 17).unwrap_or(0) % most;
        f64::from(drawn) / f64::from(most)
    }
}

/// Adds both functions to the table `math`. They use and change `random`.
pub(crate) fn functions(lua: &Lua, math: &Table, random: &Rc<Cell<Random>>) -> mlua::Result<()> {
    let own = Rc::clone(random);
    let draw = lua.create_function(move |lua, args: MultiValue| {
        let mut random = own.get();
        let unit = random.next();
        own.set(random);
        let (low, high) = match args.len() {
            0 => return Ok(unit),
            1 => (1, integer(lua, &args, 0, "random")?),
            2 => (
                integer(lua, &args, 0, "random")?,
                integer(lua, &args, 1, "random")?,
            ),
            _ => return Err(located(lua, "wrong number of arguments")),
        };
        if low > high {
            return Err(bad_argument(lua, "random", args.len(), "interval is empty"));
        }
        let count = high.wrapping_sub(low).wrapping_add(1);
        Ok((unit * f64::from(count)).floor() + f64::from(low))
    })?;
    math.set("random", draw)?;
    let own = Rc::clone(random);
    let seed = lua.create_function(move |lua, args: MultiValue| {
        own.set(Random::seeded(integer(lua, &args, 0, "randomseed")?));
        Ok(())
    })?;
    math.set("randomseed", seed)
}

/// Converts the argument at index `at` to a C `int` as Redis does: without its fraction, and only the lowest 32 bits.
fn integer(lua: &Lua, args: &MultiValue, at: usize, function: &str) -> mlua::Result<i32> {
    let value = args.get(at);
    let Some(number) = value.and_then(number) else {
        return Err(bad_argument(lua, function, at + 1, &expected("number", value)));
    };
    // On x86-64, C converts a number beyond 64 bits to the smallest `i64`, whose lowest 32 bits are 0.
    let number = if number.abs() < 9.2e18 { number } else { 0.0 };
    #[expect(clippy::cast_possible_truncation, reason = "as in C")]
    let number = number as i64 as i32;
    Ok(number)
}

#[cfg(test)]
mod tests {
    use super::Random;

    #[test]
    fn a_seed_gives_the_same_numbers_as_in_redis() {
        let mut random = Random::seeded(7);
        let drawn = [random.next(), random.next()].map(|unit| format!("{unit:.14}"));
        assert_eq!(drawn, ["0.26644419658298", "0.68203523041775"]);
        let first = format!("{:.14}", Random::seeded(-1).next());
        assert_eq!(first, "0.30002572727391");
    }
}
