//! No input makes a decoder panic, or costs much more than its size.
//!
//! These tests have a binary of their own, because they replace the allocator. Allocations also stand for
//! work, because a decoder allocates for what it produces.

#[path = "../../../../consensus/protocols/tests/driver/damage.rs"]
mod damage;
mod samples;

use samples::samples;
use synod_protocols::wire::put_varint;
use synod_server::decoders::{ALL, Decoder};

/// Number of damaged inputs for each decoder.
const INPUTS: u64 = 20_000;
/// Number of elements in an inflated list.
const ELEMENTS: usize = 2_048;
/// Maximum number of places at which the samples of one decoder are inflated. They are spread evenly.
const PLACES_MAX: usize = 150;

/// Memory that a decoder may hold for any input, in bytes.
const FIXED_BYTES: u64 = 512 << 10;
/// Additional memory for each byte of input. Empty elements of a list need most, so members also count the
/// operations of a transaction and the values of JSON before they decode them.
const BYTES_PER_BYTE: u64 = 384;
/// Number of allocations for any input.
const FIXED_ALLOCATIONS: u64 = 4_096;
/// Additional allocations for each byte of input.
const ALLOCATIONS_PER_BYTE: u64 = 16;

#[test]
fn damaged_input_stays_within_the_bounds() {
    for decoder @ (name, _) in ALL {
        damage::decode_damaged(name, &valid_samples(decoder), INPUTS, |input| check(decoder, input));
    }
}

#[test]
fn long_lists_and_deep_nesting_stay_within_the_bounds() {
    for decoder in ALL {
        let samples = valid_samples(decoder);
        let places = Vec::from_iter(samples.iter().flat_map(|it| (0..it.len()).map(|at| it.split_at(at))));
        for (before, rest) in places.iter().step_by(places.len().div_ceil(PLACES_MAX)) {
            inflated(before, rest).iter().for_each(|input| check(decoder, input));
        }
    }
}

/// Also lets the decoder build its static tables.
fn valid_samples((name, decode): Decoder) -> Vec<Vec<u8>> {
    let samples = samples(name);
    for sample in &samples {
        assert!(decode(sample), "{name}: {sample:?} is valid");
    }
    samples
}

/// Returns inputs with many small elements at the beginning of `rest`, in each of the formats.
fn inflated(before: &[u8], rest: &[u8]) -> Vec<Vec<u8>> {
    let mut count = Vec::new();
    put_varint(&mut count, ELEMENTS as u64);
    let zeros = vec![0; 4 * ELEMENTS];

    let mut lists = vec![
        [&count[..], &zeros].concat(),
        [&(ELEMENTS as u32).to_be_bytes()[..], &zeros].concat(),
        [rest[0], 0].repeat(ELEMENTS),
    ];
    lists.extend([1, 3].map(|width| rest[..rest.len().min(width)].repeat(ELEMENTS)));
    lists.iter().map(|list| [before, list, rest].concat()).collect()
}

fn check((name, decode): Decoder, input: &[u8]) {
    let used = allocation_counter::measure(|| _ = decode(input));
    let len = input.len() as u64;
    assert!(
        used.bytes_max <= FIXED_BYTES + BYTES_PER_BYTE * len
            && used.count_total <= FIXED_ALLOCATIONS + ALLOCATIONS_PER_BYTE * len,
        "{name}: {used:?} for {len} bytes that begin with {}",
        input[..input.len().min(200)].escape_ascii()
    );
}
