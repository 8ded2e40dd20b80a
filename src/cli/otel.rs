//! Exports commands and their steps on all nodes to a collector of OpenTelemetry, over HTTP. In builds with the feature `otel`.
//!
//! The id of a trace is a hash of the transaction's id. So all nodes add to the same trace, and choose the same ones, without telling each
//! other. The span of the command has an id from the same hash, so that the steps can name it as their parent.

use std::env;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use opentelemetry::trace::{SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId, TraceState};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{ExporterBuildError, SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::{EnvResourceDetector, TelemetryResourceDetector};
use opentelemetry_sdk::trace::{
    BatchSpanProcessor, Config, SamplingDecision, ShouldSample, SpanData, SpanEvents, SpanLinks,
    SpanProcessor,
};
use quorate::base::TxnId;
use quorate::cluster::traces::{self, Exporter, SpanSubject, Traced};
use quorate::host::random_u64;
use xxhash_rust::xxh3::xxh3_128;

/// Time for a request to the collector, unless the environment says otherwise.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The collector's longest answer.
const ANSWER_BYTES_MAX: u64 = 1 << 20;

/// Sends what is left when it is dropped.
pub struct Exporting(Arc<BatchSpanProcessor>);

impl Drop for Exporting {
    fn drop(&mut self) {
        if let Err(e) = self.0.shutdown() {
            tracing::warn!("the last traces may not have been exported: {e}");
        }
    }
}

struct Otel {
    processor: Arc<BatchSpanProcessor>,
    sampler: Box<dyn ShouldSample>,
    scope: InstrumentationScope,
}

/// Begins to export what these nodes do, if the environment names a collector.
pub fn start(nodes: &[u64]) -> Option<Exporting> {
    if !is_wanted(|name| env::var(name).ok()) {
        return None;
    }
    let otel = match Otel::new(None, nodes, Config::default().sampler) {
        Ok(otel) => otel,
        Err(e) => {
            tracing::error!("no traces are exported: {e}");
            return None;
        }
    };
    let exporting = Exporting(Arc::clone(&otel.processor));
    traces::export_to(Box::new(otel)).then_some(exporting)
}

/// Whether the environment asks for traces. OpenTelemetry's default address doesn't count: on most machines, nobody listens there.
fn is_wanted(variable: impl Fn(&str) -> Option<String>) -> bool {
    let set = |name| variable(name).filter(|value| !value.is_empty());
    let is_off = set("OTEL_SDK_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true"));
    let has_address = [
        "OTEL_EXPORTER_OTLP_ENDPOINT",
        "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT",
    ]
    .into_iter()
    .any(|name| set(name).is_some());
    !is_off && set("OTEL_TRACES_EXPORTER").map_or(has_address, |exporter| exporter == "otlp")
}

impl Otel {
    /// `address` replaces that of the environment.
    fn new(
        address: Option<String>,
        nodes: &[u64],
        sampler: Box<dyn ShouldSample>,
    ) -> Result<Otel, ExporterBuildError> {
        let exporter = SpanExporter::builder()
            .with_http()
            .with_http_client(Client::new())
            // An empty one leaves the choice to the environment.
            .with_endpoint(address.unwrap_or_default())
            .build()?;
        let mut processor = BatchSpanProcessor::builder(exporter).build();
        processor.set_resource(&resource(nodes));
        let scope = InstrumentationScope::builder("quorate").with_version(env!("CARGO_PKG_VERSION"));
        Ok(Otel {
            processor: Arc::new(processor),
            sampler,
            scope: scope.build(),
        })
    }
}

/// What is the same for all traces of this process. The environment may replace it.
fn resource(nodes: &[u64]) -> Resource {
    let nodes: Vec<String> = nodes.iter().map(|node| format!("node-{node}")).collect();
    let resource = Resource::builder_empty()
        .with_attributes([
            KeyValue::new("service.name", "quorate"),
            KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
            KeyValue::new("service.instance.id", nodes.join(",")),
        ])
        .with_detector(Box::new(TelemetryResourceDetector))
        .with_detector(Box::new(EnvResourceDetector::new()));
    match env::var("OTEL_SERVICE_NAME") {
        Ok(name) if !name.is_empty() => resource.with_service_name(name).build(),
        _ => resource.build(),
    }
}

/// The ids of a transaction's trace and of its command's span.
fn ids(txn: TxnId) -> (TraceId, SpanId) {
    let mut bytes = [0; 24];
    bytes[..16].copy_from_slice(&txn.session.to_be_bytes());
    bytes[16..].copy_from_slice(&txn.seq.to_be_bytes());
    let hash = xxh3_128(&bytes);
    (TraceId::from(hash), SpanId::from((hash >> 64) as u64))
}

#[expect(clippy::disallowed_methods, reason = "only collectors see this time")]
fn now() -> SystemTime {
    SystemTime::now()
}

impl Exporter for Otel {
    fn wants(&self, txn: TxnId) -> bool {
        let (trace, _) = ids(txn);
        let sampled = self
            .sampler
            .should_sample(None, trace, "", &SpanKind::Server, &[], &[]);
        sampled.decision == SamplingDecision::RecordAndSample
    }

    fn export(&self, traced: &Traced<'_>) {
        let (trace, command) = ids(traced.txn);
        let mut attributes = vec![KeyValue::new("quorate.txn", traced.txn.to_string())];
        if !traced.outcome.is_empty() {
            attributes.push(KeyValue::new("quorate.outcome", traced.outcome));
        }
        match traced.what {
            SpanSubject::Command | SpanSubject::Wait => {}
            SpanSubject::Transaction(group) => {
                attributes.push(KeyValue::new("quorate.group", group.to_string()));
            }
            SpanSubject::Step(group, spent) => {
                attributes.push(KeyValue::new("quorate.group", group.to_string()));
                let spent = spent.parts().into_iter();
                attributes
                    .extend(spent.map(|(name, micros)| {
                        KeyValue::new(format!("quorate.{name}_us"), i64::from(micros))
                    }));
            }
        }
        let is_command = matches!(traced.what, SpanSubject::Command);
        let (span, parent, kind) = if is_command {
            (command, SpanId::INVALID, SpanKind::Server)
        } else {
            (SpanId::from(random_u64()), command, SpanKind::Internal)
        };
        let end_time = now();
        self.processor.on_end(SpanData {
            span_context: SpanContext::new(trace, span, TraceFlags::SAMPLED, false, TraceState::default()),
            parent_span_id: parent,
            parent_span_is_remote: matches!(traced.what, SpanSubject::Step(..)),
            span_kind: kind,
            name: traced.name.to_owned().into(),
            start_time: end_time.checked_sub(traced.took).unwrap_or(end_time),
            end_time,
            attributes,
            dropped_attributes_count: 0,
            events: SpanEvents::default(),
            links: SpanLinks::default(),
            status: match traced.outcome {
                "failed" => Status::error("failed"),
                _ => Status::Unset,
            },
            instrumentation_scope: self.scope.clone(),
        });
    }
}

/// Sends requests to the collector. It blocks, which suits the exporter's own thread.
#[derive(Debug)]
struct Client(ureq::Agent);

impl Client {
    fn new() -> Client {
        let millis = |name| env::var(name).ok()?.parse::<u64>().ok();
        let timeout =
            millis("OTEL_EXPORTER_OTLP_TRACES_TIMEOUT").or_else(|| millis("OTEL_EXPORTER_OTLP_TIMEOUT"));
        let config = ureq::Agent::config_builder()
            .timeout_global(Some(timeout.map_or(TIMEOUT, Duration::from_millis)))
            .http_status_as_error(false)
            // Collectors are reached directly, as OTLP is plain HTTP here.
            .proxy(None)
            .build();
        Client(ureq::Agent::new_with_config(config))
    }
}

#[async_trait]
impl HttpClient for Client {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let (head, body) = request.into_parts();
        let (head, mut body) = self.0.run(Request::from_parts(head, &body[..]))?.into_parts();
        let body = body.with_config().limit(ANSWER_BYTES_MAX).read_to_vec()?;
        Ok(Response::from_parts(head, body.into()))
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Read, Write};
    use std::net::TcpListener;

    use opentelemetry_sdk::trace::Sampler;
    use quorate::base::{GroupId, Spent};

    use super::*;

    const TXN: TxnId = TxnId { session: 7, seq: 1 };

    /// Takes one request, and returns its first line and its body.
    fn collect(listener: &TcpListener) -> (String, Vec<u8>) {
        let (stream, _) = listener.accept().expect("the exporter connects");
        let mut reader = BufReader::new(&stream);
        let mut first = String::new();
        reader.read_line(&mut first).expect("a request");
        let mut length = 0;
        loop {
            let mut line = String::new();
            reader.read_line(&mut line).expect("a header");
            if line.trim().is_empty() {
                break;
            }
            if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
                length = value.trim().parse().expect("a length");
            }
        }
        let mut body = vec![0; length];
        reader.read_exact(&mut body).expect("the body");
        let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
        (&stream).write_all(answer).expect("the exporter listens");
        (first, body)
    }

    #[test]
    fn a_collector_gets_a_command_and_its_steps_in_one_trace() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let collector = std::thread::spawn(move || collect(&listener));
        let address = format!("http://{address}/v1/traces");
        let otel = Otel::new(Some(address), &[3], Box::new(Sampler::AlwaysOn)).expect("a valid address");
        assert!(otel.wants(TXN));
        let step = SpanSubject::Step(GroupId::Shard(5), Spent::default());
        for (what, name) in [(step, "run"), (SpanSubject::Command, "SET")] {
            otel.export(&Traced {
                txn: TXN,
                what,
                name,
                took: Duration::from_millis(2),
                outcome: "done",
            });
        }
        drop(Exporting(Arc::clone(&otel.processor)));
        let (first, body) = collector.join().expect("it has got a request");
        assert!(first.starts_with("POST /v1/traces "), "{first}");
        let count = |part: &[u8]| body.windows(part.len()).filter(|found| *found == part).count();
        let (trace, command) = ids(TXN);
        assert_eq!(count(&trace.to_bytes()), 2, "both are in the trace");
        // The trace's id begins with that of the command's span, which is also the step's parent.
        assert_eq!(count(&command.to_bytes()), 4);
        for text in ["SET", "run", "shard-5", "node-3", "quorate"] {
            assert!(count(text.as_bytes()) > 0, "{text}");
        }
    }

    #[test]
    fn nothing_is_exported_unless_the_environment_asks_for_it() {
        let wants = |set: &[(&str, &str)]| {
            is_wanted(|name| {
                let found = set.iter().find(|(key, _)| *key == name);
                found.map(|(_, value)| (*value).to_owned())
            })
        };
        let address = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://collector:4318");
        assert!(!wants(&[]));
        assert!(wants(&[address]) && wants(&[("OTEL_TRACES_EXPORTER", "otlp")]));
        assert!(!wants(&[address, ("OTEL_TRACES_EXPORTER", "none")]));
        assert!(!wants(&[address, ("OTEL_SDK_DISABLED", "true")]));
    }
}
