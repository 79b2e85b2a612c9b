//! The boundary between a [`super::Follower`] and the types of a model. The follower knows states by number.

use std::rc::Rc;

use crate::history::{Call, Operation};
use crate::model::Model;
use rustc_hash::FxHashMap;

/// Objects of one kind with their possible states, and the operations that are open.
pub(super) trait Objects {
    /// Returns an error if the model does not support the call.
    fn validate_call(&self, call: &Call) -> Result<(), String>;
    /// Returns an error if the model does not support the call or cannot parse the answer.
    fn validate(&self, operation: &Operation) -> Result<(), String>;
    /// Adds an open operation. Returns its number and the part that it accesses, see [`Model::part`]. Returns
    /// `None` if it constrains nothing; then it was not added.
    fn open(&mut self, operation: &Operation, required: bool) -> Option<(u32, Option<String>)>;
    /// Removes an open operation. Its number may be used again.
    fn close(&mut self, operation: u32);
    /// Adds an object. Returns its number and its initial state.
    fn add(&mut self) -> (usize, u32);
    /// Begins a sequence of calls of `step` for one object.
    fn begin(&mut self, object: usize);
    /// Returns the state after an open operation, or `None` if its answer is impossible. Equal states have
    /// the same number.
    fn step(&mut self, object: usize, state: u32, operation: u32) -> Option<u32>;
    /// Removes all states of an object except `kept`, which is sorted. The new number of a state is its index
    /// in `kept`.
    fn keep(&mut self, object: usize, kept: &[u32]);
    fn describe(&self, object: usize, state: u32) -> String;
    /// Removes all objects and operations.
    fn clear(&mut self);
}

/// An operation and its answer, if it has one.
type Answered<M> = (<M as Model>::Op, Option<<M as Model>::Answer>);

/// The [`Objects`] of a model.
pub(super) struct Typed<M: Model> {
    model: M,
    open: Vec<Option<Answered<M>>>,
    /// Numbers in `open` without an operation.
    free: Vec<u32>,
    /// Distinct states of each object.
    states: Vec<Vec<Rc<M::State>>>,
    /// Numbers of the states of the object that `begin` has named. The searches use the same kind of map, so
    /// its code exists once for each model.
    numbers: FxHashMap<Rc<M::State>, u32>,
}

impl<M: Model + 'static> Typed<M> {
    pub(super) fn boxed(model: M) -> Box<dyn Objects> {
        let open = Vec::new();
        let free = Vec::new();
        let states = Vec::new();
        Box::new(Typed { model, open, free, states, numbers: FxHashMap::default() })
    }
}

impl<M: Model> Objects for Typed<M> {
    fn validate_call(&self, call: &Call) -> Result<(), String> {
        self.model.decode(call, None).map(drop).map_err(|error| error.0)
    }

    fn validate(&self, operation: &Operation) -> Result<(), String> {
        self.model.decode_operation(operation).map(drop).map_err(|error| error.0)
    }

    fn open(&mut self, operation: &Operation, required: bool) -> Option<(u32, Option<String>)> {
        let (op, answer) = self.model.decode_operation(operation).ok()?;
        // A read of unknown outcome constrains nothing.
        if !required && self.model.is_read_only(&op, answer.as_ref()) {
            return None;
        }
        let part = self.model.part(&op).map(str::to_owned);
        let number = self.free.pop().unwrap_or_else(|| {
            self.open.push(None);
            self.open.len() as u32 - 1
        });
        self.open[number as usize] = Some((op, answer));
        Some((number, part))
    }

    fn close(&mut self, operation: u32) {
        self.open[operation as usize] = None;
        self.free.push(operation);
    }

    fn add(&mut self) -> (usize, u32) {
        self.states.push(vec![Rc::new(self.model.init())]);
        (self.states.len() - 1, 0)
    }

    fn begin(&mut self, object: usize) {
        // A new map: clearing the old one would take as long as it was ever large.
        self.numbers = FxHashMap::default();
        for (number, state) in (0..).zip(&self.states[object]) {
            self.numbers.insert(state.clone(), number);
        }
    }

    fn step(&mut self, object: usize, state: u32, operation: u32) -> Option<u32> {
        let (op, answer) = self.open[operation as usize].as_ref()?;
        let states = &mut self.states[object];
        let after = self.model.step(&states[state as usize], op, answer.as_ref())?;
        if let Some(known) = self.numbers.get(&after) {
            return Some(*known);
        }
        let number = states.len() as u32;
        let after = Rc::new(after);
        states.push(after.clone());
        self.numbers.insert(after, number);
        Some(number)
    }

    fn keep(&mut self, object: usize, kept: &[u32]) {
        self.numbers = FxHashMap::default();
        let states = std::mem::take(&mut self.states[object]);
        let is_kept = |number: &u32| kept.binary_search(number).is_ok();
        let left = (0..).zip(states).filter(|(number, _)| is_kept(number)).map(|(_, state)| state);
        self.states[object] = left.collect();
    }

    fn describe(&self, object: usize, state: u32) -> String {
        self.model.describe(&self.states[object][state as usize])
    }

    fn clear(&mut self) {
        (self.open, self.free, self.states) = (Vec::new(), Vec::new(), Vec::new());
        self.numbers = FxHashMap::default();
    }
}
