//! Names of the limits that apply to all APIs. Each data model names its own.

synod_replica::limits! {
    AnswerTimeout = "response-timeout",
    Connections = "client-connections-max",
    DiskReserve = "disk-reserve",
    EventBacklog = "event-backlog-max",
    EventStreams = "event-streams-max",
    HeaderSize = "header-size-max",
    HttpHeaderSize = "http-header-size-max",
    JsonValues = "json-values-max",
    Learners = "learners-max",
    Memory = "memory",
    Overload = "overload",
    Quota = "quota-backend-bytes",
    RequestSize = "request-size-max",
    Snapshots = "snapshots-max",
    StateIndexQuota = "state-index-quota",
    Streams = "client-streams-max",
}

impl Limit {
    /// Returns a refusal by this limit for a gRPC call.
    pub fn refusal(self, code: synod_etcd::Code, message: impl Into<String>) -> synod_etcd::Refusal {
        synod_etcd::Refusal::new(code, message.into()).at_option(self.name())
    }
}
