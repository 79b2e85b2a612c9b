//! Seeded random number generator: SplitMix64 (Steele, Lea and Flood, OOPSLA 2014). The numbers of a seed
//! never change between versions, because recorded runs depend on them.

/// A SplitMix64 generator.
#[derive(Clone, Debug)]
pub struct Rng {
    state: u64,
    increment: u64,
}

/// Upper bits of the seeds from [`fixed_seed`]. A random seed has them with a probability of 2⁻⁵².
const FIXED: u64 = 0x000F_1ED5_EED5_0A17;
/// Number of lower bits, which tell those seeds apart.
const FIXED_BITS: u32 = 12;

/// Returns a seed whose generator repeats one number for ever. Only the low 12 bits of `number` count.
///
/// Such a generator has no state that a fingerprint could omit, so exploration gives these seeds to
/// processes.
pub const fn fixed_seed(number: u64) -> u64 {
    FIXED << FIXED_BITS | number & ((1 << FIXED_BITS) - 1)
}

impl Rng {
    /// Creates a generator. All seeds are equally good, except those from [`fixed_seed`].
    pub const fn new(seed: u64) -> Rng {
        Rng { state: seed, increment: if seed >> FIXED_BITS == FIXED { 0 } else { 0x9E37_79B9_7F4A_7C15 } }
    }

    /// Returns the next 64 bits.
    #[allow(clippy::should_implement_trait)] // The name is correct: an iterator could end.
    pub fn next(&mut self) -> u64 {
        self.state = self.state.wrapping_add(self.increment);
        mix(self.state)
    }

    /// Returns a number below `bound`, which must not be zero. The bias is below 2⁻³² for bounds below 2³².
    pub fn below(&mut self, bound: u64) -> u64 {
        assert!(bound > 0, "a number below zero was asked for");
        ((u128::from(self.next()) * u128::from(bound)) >> 64) as u64
    }

    /// Returns a number in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        assert!(low <= high, "an empty range was asked for");
        low + self.below((high - low).saturating_add(1))
    }

    /// Returns true with a probability of `numerator` in `denominator`.
    pub fn chance(&mut self, numerator: u64, denominator: u64) -> bool {
        self.below(denominator) < numerator
    }
}

/// Returns a random number for the `count`-th event at `place`. It does not depend on other draws, so that an
/// additional draw elsewhere does not change it.
pub fn keyed(seed: u64, place: u64, count: u64) -> u64 {
    mix(mix(seed ^ 0xA076_1D64_78BD_642F)
        .wrapping_add(mix(place))
        .wrapping_add(count.wrapping_mul(0x9E37_79B9_7F4A_7C15)))
}

const fn mix(z: u64) -> u64 {
    let z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stream_of_a_seed_never_changes() {
        let mut rng = Rng::new(1_234_567);
        let first: [u64; 3] = core::array::from_fn(|_| rng.next());
        assert_eq!(first, [6457827717110365317, 3203168211198807973, 9817491932198370423]);
    }

    #[test]
    fn each_fixed_seed_repeats_a_number_of_its_own() {
        let [mut one, mut other] = [1, 2].map(|number| Rng::new(fixed_seed(number)));
        assert_eq!(one.next(), one.next());
        assert_ne!(one.next(), other.next());
    }

    #[test]
    fn below_stays_below() {
        let mut rng = Rng::new(1);
        assert!((0..10_000).all(|_| rng.below(3) < 3));
    }
}
