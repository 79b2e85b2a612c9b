//! Damaged inputs for decoders: valid ones with random changes. Tests of several crates include this file.

use synod_protocols::{Rng, rng};

/// Calls `decode` with damaged copies of `samples`, `count` times.
///
/// `SYNOD_FUZZ_FACTOR` multiplies the count, for long runs, and `SYNOD_FUZZ_SEED` replaces the seed. If
/// `decode` panics, its input is printed.
pub(crate) fn decode_damaged(what: &str, samples: &[Vec<u8>], count: u64, mut decode: impl FnMut(&[u8])) {
    let factor = setting("SYNOD_FUZZ_FACTOR");
    let seed = setting("SYNOD_FUZZ_SEED");
    for number in 0..count * factor {
        let mut random = Rng::new(rng::keyed(seed, samples.len() as u64, number));
        let mut input = samples[random.below(samples.len() as u64) as usize].clone();
        damage(&mut input, &mut random);
        let shown = Shown { what, seed, number, input };
        decode(&shown.input);
    }
}

/// Returns the number in an environment variable, or 1.
fn setting(name: &str) -> u64 {
    let text = std::env::var(name).ok();
    text.map_or(1, |text| text.parse().unwrap_or_else(|_| panic!("{name} is not a number")))
}

/// Changes, removes, inserts and repeats up to four pieces.
fn damage(bytes: &mut Vec<u8>, random: &mut Rng) {
    for _ in 0..random.below(5) {
        let at = random.below(bytes.len() as u64 + 1) as usize;
        match random.below(7) {
            0 => bytes.truncate(at),
            1 => bytes.insert(at, random.next() as u8),
            // Long lengths and counts.
            2 => drop(bytes.splice(at..at, [0xFF, 0xFF, 0xFF, random.next() as u8])),
            3 if at < bytes.len() => drop(bytes.remove(at)),
            4 if at < bytes.len() => {
                let end = (at + random.below(40) as usize).min(bytes.len());
                let piece = bytes[at..end].to_vec();
                drop(bytes.splice(at..at, piece));
            }
            5 if at < bytes.len() => bytes[at] ^= 1 << random.below(8),
            _ if at < bytes.len() => bytes[at] = random.next() as u8,
            _ => {}
        }
    }
}

/// An input that is printed if its decoder panics.
struct Shown<'a> {
    what: &'a str,
    seed: u64,
    number: u64,
    input: Vec<u8>,
}

impl Drop for Shown<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let Shown { what, seed, number, input } = self;
            eprintln!("{what}: input {number} of SYNOD_FUZZ_SEED={seed} is {input:?}");
        }
    }
}
