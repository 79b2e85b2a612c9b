//! Composition of several data models into one.

use std::ops::RangeInclusive;

/// Key prefix of the model of undo, which digests leave out.
pub(crate) const UNDO_PREFIX: u8 = b'U';

/// Defines a struct of data models that is itself a data model, and the enums `Query`, `Answer` and
/// `Response` with one variant for each. An item of the list is `field: Variant(Type)`. If
/// `=> function` follows, that applies the model's commands, and gets all models.
macro_rules! data_models {
    (
        $(#[$doc:meta])*
        $vis:vis struct $name:ident {
            $($(#[$model_doc:meta])* $field:ident: $variant:ident($model:ty) $(=> $apply:path)?,)*
        }
    ) => {
        $(#[$doc])*
        #[derive(Debug)]
        $vis struct $name {
            $($(#[$model_doc])* $vis $field: $model,)*
        }

        /// A read-only request to a data model.
        #[derive(Clone, Debug, PartialEq)]
        $vis enum Query {
            $($(#[$model_doc])* $variant(<$model as synod_replica::model::DataModel>::Query),)*
            /// Confirms the applied index, without reading anything. As a linearizable read it guarantees
            /// that later reads of the state include all writes acknowledged before it.
            Reached,
        }

        /// Answer to a [`Query`].
        #[derive(Clone, Debug, PartialEq)]
        $vis enum Answer {
            $($(#[$model_doc])* $variant(<$model as synod_replica::model::DataModel>::Answer),)*
            /// Answer to [`Query::Reached`].
            Reached,
        }

        /// Response of a data model to a command.
        #[derive(Clone, Debug, PartialEq)]
        $vis enum Response {
            $($(#[$model_doc])* $variant(<$model as synod_replica::model::DataModel>::Response),)*
            /// No data model has the command's tag. A replica neither proposes nor applies such a command.
            Unknown,
        }

        const _: () = {
            use bytes::Bytes;
            use std::ops::{ControlFlow, RangeInclusive};
            use synod_replica::holdings::ALLOTMENT_TAG;
            use synod_replica::leases::LeaseOwner;
            use synod_replica::model::{ClusterState, Context, DataModel, ModelError, SharedMap};
            use synod_replica::model::{Digest, View, chain_digests};
            use $crate::machine::{ENGINE_PREFIX, METADATA_PREFIX};
            use $crate::registration::are_disjoint;

            assert!(
                are_disjoint(&[ALLOTMENT_TAG..=ALLOTMENT_TAG, $(<$model>::TAGS),*]),
                "the tag of a data model is in use"
            );
            assert!(
                are_disjoint(&[METADATA_PREFIX, ENGINE_PREFIX, $(<$model>::PREFIXES),*]),
                "the prefix of a data model is in use"
            );

            // Models without queries have uninhabited answers.
            #[allow(unreachable_code, unreachable_patterns)]
            impl DataModel for $name {
                const TAGS: RangeInclusive<u8> = 0..=u8::MAX;
                const PREFIXES: RangeInclusive<u8> = 0..=u8::MAX;

                type Query = Query;
                type Answer = Answer;
                type Response = Response;

                fn open(map: SharedMap) -> Result<Self, ModelError> {
                    Ok($name { $($field: DataModel::open(map.restrict(<$model>::PREFIXES))?,)* })
                }

                fn reload(&mut self) -> Result<(), ModelError> {
                    $(DataModel::reload(&mut self.$field)?;)*
                    Ok(())
                }

                fn required_version(command: &Bytes) -> Option<u8> {
                    let of_model = |command: &Bytes| {
                        let tag = command.first()?;
                        $(if <$model>::TAGS.contains(tag) {
                            return <$model as DataModel>::required_version(command);
                        })*
                        None
                    };
                    match Self::guarded(command) {
                        None => of_model(command),
                        Some(inner) if Self::guarded(&inner).is_some() => None,
                        Some(inner) => Some(of_model(command)?.max(of_model(&inner)?)),
                    }
                }

                fn guarded(command: &Bytes) -> Option<Bytes> {
                    let tag = command.first()?;
                    $(if <$model>::TAGS.contains(tag) {
                        return <$model as DataModel>::guarded(command);
                    })*
                    None
                }

                fn apply(&mut self, context: &Context, mut command: Bytes) -> Result<Response, ModelError> {
                    $(if command.first().is_some_and(|tag| <$model>::TAGS.contains(tag)) {
                        command = match DataModel::guard(&self.$field, command)? {
                            ControlFlow::Continue(guarded) => guarded,
                            ControlFlow::Break(refusal) => return Ok(Response::$variant(refusal)),
                        };
                    })*
                    $(if command.first().is_some_and(|tag| <$model>::TAGS.contains(tag)) {
                        $(return $apply(self, context, command).map(Response::$variant);)?
                        return DataModel::apply(&mut self.$field, context, command).map(Response::$variant);
                    })*
                    Ok(Response::Unknown)
                }

                fn prefetch(&self, command: &Bytes) {
                    let command = &Self::guarded(command).unwrap_or_else(|| command.clone());
                    $(if command.first().is_some_and(|tag| <$model>::TAGS.contains(tag)) {
                        DataModel::prefetch(&self.$field, command);
                    })*
                }

                fn query(&self, query: Query) -> Result<Answer, ModelError> {
                    match query {
                        $(Query::$variant(one) => DataModel::query(&self.$field, one).map(Answer::$variant),)*
                        Query::Reached => Ok(Answer::Reached),
                    }
                }

                fn commit(&mut self) -> Result<(), ModelError> {
                    $(DataModel::commit(&mut self.$field)?;)*
                    Ok(())
                }

                fn uncommitted_bytes(&self) -> usize {
                    [$(DataModel::uncommitted_bytes(&self.$field)),*].into_iter().sum()
                }

                fn lease_owners(&mut self, visit: &mut dyn FnMut(&mut dyn LeaseOwner)) {
                    $(DataModel::lease_owners(&mut self.$field, visit);)*
                }

                fn share(&self, cluster: &mut ClusterState) {
                    $(DataModel::share(&self.$field, cluster);)*
                }

                fn digest(&self, view: &View) -> Digest {
                    // Members of cluster version 3 must get the same digest, and lack the model of undo.
                    // Only the running checksum covers it.
                    let is_compared =
                        |keys: RangeInclusive<u8>| !keys.contains(&$crate::registration::UNDO_PREFIX);
                    let digests =
                        [$(is_compared(<$model>::PREFIXES).then(|| DataModel::digest(&self.$field, view))),*];
                    chain_digests(digests.into_iter().flatten().collect())
                }

                fn is_sweeping(&self) -> bool {
                    $(DataModel::is_sweeping(&self.$field))||*
                }

                fn sweep_if_idle(&mut self) -> Result<(), ModelError> {
                    $(DataModel::sweep_if_idle(&mut self.$field)?;)*
                    Ok(())
                }

                fn answer_bytes(answer: &Answer) -> usize {
                    match answer {
                        $(Answer::$variant(answer) => <$model as DataModel>::answer_bytes(answer),)*
                        Answer::Reached => 0,
                    }
                }

                fn response_bytes(response: &Response) -> usize {
                    match response {
                        $(Response::$variant(response) => <$model as DataModel>::response_bytes(response),)*
                        Response::Unknown => 0,
                    }
                }
            }
        };
    };
}

pub(crate) use data_models;

/// True if no byte is in two of the ranges.
pub(crate) const fn are_disjoint(mut ranges: &[RangeInclusive<u8>]) -> bool {
    while let [first, rest @ ..] = ranges {
        let mut others = rest;
        while let [other, more @ ..] = others {
            if *first.start() <= *other.end() && *other.start() <= *first.end() {
                return false;
            }
            others = more;
        }
        ranges = rest;
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_that_share_a_byte_are_not_disjoint() {
        assert!(are_disjoint(&[4..=6, 0..=3, 7..=7]));
        assert!(!are_disjoint(&[9..=9, 4..=6, 0..=4]));
        assert!(!are_disjoint(&[0..=9, 20..=20, 5..=5]));
    }
}
