//! Names of the limits, for errors, logs and metrics.

// `Fixed` stands for all bounds that no option changes.
synod_replica::limits! {
    Commits = "http-api.commits-max",
    Fixed = "fixed",
    KeySize = "http-api.key-size-max",
    Keyspaces = "http-api.keyspaces-max",
    Operations = "http-api.operations-max",
    Participants = "http-api.participants-max",
    RequestSize = "request-size-max",
    Requests = "overload",
    SagaQuota = "http-api.saga-quota",
    Sagas = "http-api.sagas-max",
    Waiting = "http-api.waiting-max",
    WeakQuota = "weak-keyspace-quota",
}
