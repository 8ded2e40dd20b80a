//! `quorate proxy`: gives the plain Redis clients on this machine connections that outlive their node.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use quorate::host::tls::RenewedConnector;
use quorate::host::{Network, Tcp, keep_fresh, system_clock};
use quorate_proxy::{Endpoint, Options, Proxy};
use tokio::sync::watch;

use super::addresses::{AddressOptions, explain};
use super::manager::Manager;
use super::out::{self, Exit, wrong};
use super::signals::{Signals, ignore_hangups};

/// Options of `quorate proxy`.
#[derive(Debug, Args)]
pub struct ProxyOptions {
    /// Where applications connect: a port on loopback, HOST:PORT, or the path of a Unix socket. Separate several by commas.
    #[arg(
        long,
        env = "QUORATE_PROXY_LISTEN",
        default_value = "6379",
        value_delimiter = ',',
        value_name = "ADDRESS"
    )]
    listen: Vec<Endpoint>,
    /// For how long a connection looks for a node that serves, before its commands get errors.
    #[arg(long, env = "QUORATE_PROXY_DEADLINE", default_value = "30", value_name = "SECONDS", value_parser = deadline)]
    deadline: Duration,
    /// Serve /metrics for Prometheus at this address, and the probes /health/live and /health/ready.
    #[arg(long, env = "QUORATE_PROXY_METRICS", value_name = "HOST:PORT")]
    metrics: Option<String>,
    /// Refuse connections beyond this number.
    #[arg(long, default_value_t = 10_000, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max_connections: u32,
    /// Memory for requests and replies. Beyond it, a connection that needs more than 2 MiB gets errors and is closed.
    #[arg(long, default_value = "512mb", value_name = "BYTES", value_parser = super::parse_size)]
    max_buffers: u64,
    /// The zone of this machine, as in the nodes' config. Reads then go to a replica in this zone, if there is one.
    #[arg(long, env = "QUORATE_PROXY_ZONE", value_name = "NAME")]
    zone: Option<String>,
    /// The most cores to use [default: half of this machine's, at most 8].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=256))]
    threads: Option<u16>,
    #[command(flatten)]
    nodes: AddressOptions,
}

fn deadline(text: &str) -> Result<Duration, &'static str> {
    let seconds = text
        .parse()
        .ok()
        .filter(|seconds| *seconds > 0.0 && *seconds < 600.0);
    let wrong =
        "not a number of seconds above 0 and below 600, after which the cluster may have forgotten a write";
    seconds.map(Duration::from_secs_f64).ok_or(wrong)
}

pub fn run(options: &ProxyOptions) -> Exit {
    let (nodes, files) = options.nodes.without_login().map_err(wrong)?;
    let tls = files.map(RenewedConnector::new).transpose();
    let tls = tls.map_err(|e| wrong(explain(&e)))?.map(Arc::new);
    let network: Arc<dyn Network> = match &tls {
        Some(tls) => tls.clone(),
        None => Arc::new(Tcp),
    };
    // The application beside the proxy needs cores too.
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = options.threads.map_or((cores / 2).clamp(1, 8), usize::from);
    let options = Options {
        links: threads.div_ceil(2),
        zone: options.zone.clone().filter(|zone| !zone.is_empty()),
        listen: options.listen.clone(),
        metrics: options.metrics.clone(),
        nodes,
        network,
        deadline: options.deadline,
        connections_max: options.max_connections as usize,
        buffers_max: usize::try_from(options.max_buffers).unwrap_or(usize::MAX),
    };
    ignore_hangups()?;
    let runtime = match threads {
        1 => super::runtime()?,
        // Threads without work sleep.
        _ => tokio::runtime::Builder::new_multi_thread()
            .worker_threads(threads)
            .enable_all()
            .build()?,
    };
    if let Some(tls) = tls {
        runtime.spawn(keep_fresh(tls, system_clock()));
    }
    let served = runtime.block_on(serve(options));
    // Doesn't wait for a DNS lookup that hangs.
    runtime.shutdown_background();
    served?;
    Ok(ExitCode::SUCCESS)
}

async fn serve(options: Options) -> Result<(), String> {
    let mut signals = Signals::listen().map_err(|e| format!("cannot handle signals: {e}"))?;
    let proxy = Proxy::bind(options).await?;
    let endpoints: Vec<String> = proxy.endpoints().map(Endpoint::to_string).collect();
    let metrics = proxy.metrics_address().transpose().map_err(|e| e.to_string())?;
    let metrics = metrics.map(|address| format!("; metrics at http://{address}/metrics"));
    // The proxy serves even if this can't be printed.
    let _ = out::print(&format!(
        "the proxy listens at {}{}\n",
        endpoints.join(", "),
        metrics.unwrap_or_default()
    ));
    let manager = Manager::find();
    manager.tell("READY=1");
    let (stop, mut stopped) = watch::channel(());
    let two_signals = async {
        for _ in 0..2 {
            signals.next().await;
            manager.tell("STOPPING=1");
            stop.send_replace(());
        }
    };
    tokio::select! {
        () = proxy.serve(async { drop(stopped.changed().await) }) => Ok(()),
        () = two_signals => Err("stopped by a second signal, without waiting for the connections".into()),
    }
}
