//! Builds the components of a node. Each gets only those that were built before it, so they form no cycle.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::state::NodeState;
use crate::control_plane::backups::cluster_copy::Copier;
use crate::control_plane::chores::Chores;
use crate::control_plane::feeds::Feeds;
use crate::control_plane::feeds::context::MergeContext;
use crate::control_plane::feeds::keeper::Keeper;
use crate::control_plane::metadata::settings::ClusterSettings;
use crate::control_plane::metadata::users::ClusterUsers;
use crate::control_plane::placement::handover::Leaving;
use crate::data_plane::executor::Executor;
use crate::data_plane::executor::batches::attempt::Attempts;
use crate::data_plane::executor::batches::crowding::Crowding;
use crate::data_plane::executor::batches::forward::Forwarder;
use crate::data_plane::executor::batches::schedule::Batches;
use crate::data_plane::executor::batches::timing::Timing;
use crate::data_plane::executor::computed::absences::Absences;
use crate::data_plane::executor::computed::fetcher::Fetcher;
use crate::data_plane::executor::computed::functions::Functions;
use crate::data_plane::executor::computed::runner::Runner;
use crate::data_plane::executor::computed::values::Surroundings;
use crate::data_plane::executor::conflicts::Conflicts;
use crate::data_plane::executor::guests::Guests;
use crate::data_plane::executor::interactive::Drafts;
use crate::data_plane::executor::interactive::reads::DraftReads;
use crate::data_plane::executor::losers::Losers;
use crate::data_plane::executor::planner::Planner;
use crate::data_plane::executor::shards::bundles::Bundles;
use crate::data_plane::executor::shards::independent::Independent;
use crate::data_plane::executor::shards::plans::Plans;
use crate::data_plane::executor::shards::reader::Reader;
use crate::data_plane::executor::shards::records::Records;
use crate::data_plane::executor::shards::settler::Settler;
use crate::data_plane::executor::shards::writer::Writer;
use crate::data_plane::executor::time::ClusterTime;
use crate::data_plane::executor::turns::KeyTurns;
use crate::data_plane::executor::waiters::Waiters;
use crate::data_plane::jobs::Jobs;
use crate::data_plane::numbered::outcome::OutcomeLookup;
use crate::data_plane::numbered::questions::Questions;
use crate::data_plane::numbered::sessions::ClientSessions;
use crate::data_plane::profiles::ScriptProfiles;
use crate::data_plane::remote::copies::Copies;
use crate::rpc::router::Router;
use quorate_config::Config;
use quorate_raft::Groups;

/// What exists before the components.
pub(crate) struct Wiring<'a> {
    pub config: &'a Arc<Config>,
    pub groups: &'a Arc<Groups>,
    pub router: &'a Router,
    pub state: &'a NodeState,
    pub stopping: &'a Arc<AtomicBool>,
    pub boot: u32,
}

pub(crate) struct Parts {
    pub basics: Basics,
    pub computing: Computing,
    pub batching: Batching,
    pub services: Services,
    pub feeding: Feeding,
}

impl Parts {
    pub(crate) fn new(wiring: &Wiring<'_>) -> Parts {
        let basics = basics(wiring);
        let computing = computing(wiring, &basics);
        let batching = batching(wiring, &basics, &computing);
        let services = services(wiring, &basics, &batching);
        let feeding = feeding(wiring, &basics, &batching, &services);
        Parts {
            basics,
            computing,
            batching,
            services,
            feeding,
        }
    }
}

/// What the node knows, and the ways to its groups.
pub(crate) struct Basics {
    pub planner: Arc<Planner>,
    pub time: Arc<ClusterTime>,
    pub waiters: Arc<Waiters>,
    pub reader: Arc<Reader>,
    pub settler: Arc<Settler>,
    pub writer: Arc<Writer>,
    pub records: Arc<Records>,
    pub plans: Arc<Plans>,
    pub independent: Arc<Independent>,
    pub conflicts: Arc<Conflicts>,
    pub crowding: Arc<Crowding>,
    pub key_turns: Arc<KeyTurns>,
    pub jobs: Arc<Jobs>,
}

fn planner(wiring: &Wiring<'_>) -> Arc<Planner> {
    Arc::new(Planner {
        retried: Default::default(),
        router: wiring.router.clone(),
        config: Arc::clone(wiring.config),
        agreed: wiring.state.leader_watch.agreed().clone(),
    })
}

fn key_turns(wiring: &Wiring<'_>, planner: &Arc<Planner>) -> Arc<KeyTurns> {
    let Wiring { router, state, .. } = *wiring;
    Arc::new(KeyTurns {
        router: router.clone(),
        settings: state.settings.clone(),
        disputes: Arc::clone(&state.disputes),
        losers: Losers::default(),
        planner: Arc::clone(planner),
        waiters: Arc::new(Waiters::new(router.clone(), wiring.boot, Arc::clone(planner))),
    })
}

fn cluster_time(wiring: &Wiring<'_>, planner: &Arc<Planner>) -> Arc<ClusterTime> {
    Arc::new(ClusterTime::new(
        wiring.router.clone(),
        Arc::clone(wiring.groups),
        wiring.state.leader_watch.clocks().clone(),
        Arc::clone(planner),
    ))
}

fn bundles(wiring: &Wiring<'_>, time: &Arc<ClusterTime>) -> Arc<Bundles> {
    Arc::new(Bundles::new(
        wiring.router.clone(),
        Arc::clone(time),
        wiring.state.numbering.clone(),
        wiring.config.threads_of(wiring.router.me()),
    ))
}

fn basics(wiring: &Wiring<'_>) -> Basics {
    let Wiring { router, state, .. } = *wiring;
    let linger = Arc::clone(wiring.groups.linger());
    let jobs = Arc::new(Jobs::new(wiring.config.threads_of(router.me()), linger));
    let planner = planner(wiring);
    let time = cluster_time(wiring, &planner);
    let bundles = bundles(wiring, &time);
    let reader = Arc::new(Reader {
        router: router.clone(),
        settings: state.settings.clone(),
        missed: state.missed.clone(),
        bundles: Arc::clone(&bundles),
    });
    let settler = Arc::new(Settler {
        router: router.clone(),
    });
    let writer = Arc::new(Writer::new(
        router.clone(),
        Arc::clone(&planner),
        Arc::clone(&time),
        Arc::clone(&settler),
        Arc::clone(&bundles),
        state.numbering.clone(),
    ));
    let records = Arc::new(Records {
        router: router.clone(),
        planner: Arc::clone(&planner),
        time: Arc::clone(&time),
        settler: Arc::clone(&settler),
        writer: Arc::clone(&writer),
    });
    let plans = Arc::new(Plans {
        time: Arc::clone(&time),
        planner: Arc::clone(&planner),
        reader: Arc::clone(&reader),
        writer: Arc::clone(&writer),
        records: Arc::clone(&records),
    });
    let independent = Arc::new(Independent::new(
        router.clone(),
        state.memory.clone(),
        state.missed.clone(),
        Arc::clone(&reader),
        Arc::clone(&writer),
        bundles,
    ));
    let key_turns = key_turns(wiring, &planner);
    Basics {
        waiters: Arc::clone(&key_turns.waiters),
        conflicts: Arc::new(Conflicts::new(
            Arc::clone(&planner),
            Arc::clone(&reader),
            Arc::clone(&key_turns),
        )),
        crowding: Arc::new(Crowding::new(Arc::clone(&key_turns))),
        key_turns,
        planner,
        time,
        reader,
        settler,
        writer,
        records,
        plans,
        independent,
        jobs,
    }
}

/// What runs jobs outside the log.
pub(crate) struct Computing {
    pub functions: Arc<Functions>,
    pub fetcher: Arc<Fetcher>,
    pub surroundings: Arc<Surroundings>,
    pub runner: Arc<Runner>,
    pub profiles: Arc<ScriptProfiles>,
}

fn computing(wiring: &Wiring<'_>, basics: &Basics) -> Computing {
    let Wiring { router, state, .. } = *wiring;
    let profiles = Arc::default();
    let functions = Arc::new(Functions {
        router: router.clone(),
        settings: state.settings.clone(),
        scripts: state.scripts.clone(),
        planner: Arc::clone(&basics.planner),
        time: Arc::clone(&basics.time),
        settler: Arc::clone(&basics.settler),
        writer: Arc::clone(&basics.writer),
    });
    let fetcher = Arc::new(Fetcher {
        router: router.clone(),
        planner: Arc::clone(&basics.planner),
        time: Arc::clone(&basics.time),
        reader: Arc::clone(&basics.reader),
        recent: Arc::default(),
        disputes: Arc::clone(&state.disputes),
    });
    let surroundings = Arc::new(Surroundings {
        router: router.clone(),
        pubsub: state.pubsub.clone(),
        planner: Arc::clone(&basics.planner),
        time: Arc::clone(&basics.time),
        fetcher: Arc::clone(&fetcher),
        copies: Copies::default(),
        absences: Absences::default(),
        server_commands: OnceLock::new(),
    });
    let runner = Arc::new(Runner {
        settings: state.settings.clone(),
        users: state.users.clone(),
        memory: state.memory.clone(),
        scripts: state.scripts.clone(),
        profiles: Arc::clone(&profiles),
        planner: Arc::clone(&basics.planner),
        reader: Arc::clone(&basics.reader),
        functions: Arc::clone(&functions),
        fetcher: Arc::clone(&fetcher),
        surroundings: Arc::clone(&surroundings),
    });
    Computing {
        functions,
        fetcher,
        surroundings,
        runner,
        profiles,
    }
}

/// The scheduler with all around it, and the loop of a request.
pub(crate) struct Batching {
    pub batches: Arc<Batches>,
    pub guests: Arc<Guests>,
    pub executor: Arc<Executor>,
    pub drafts: Drafts,
}

fn attempts(wiring: &Wiring<'_>, basics: &Basics, computing: &Computing) -> Arc<Attempts> {
    let Wiring { router, state, .. } = *wiring;
    let timing = Arc::new(Timing {
        time: Arc::clone(&basics.time),
    });
    Arc::new(Attempts {
        crowding: Arc::clone(&basics.crowding),
        router: router.clone(),
        memory: state.memory.clone(),
        planner: Arc::clone(&basics.planner),
        time: Arc::clone(&basics.time),
        writer: Arc::clone(&basics.writer),
        records: Arc::clone(&basics.records),
        plans: Arc::clone(&basics.plans),
        fetcher: Arc::clone(&computing.fetcher),
        runner: Arc::clone(&computing.runner),
        conflicts: Arc::clone(&basics.conflicts),
        key_turns: Arc::clone(&basics.key_turns),
        timing,
    })
}

fn batching(wiring: &Wiring<'_>, basics: &Basics, computing: &Computing) -> Batching {
    let Wiring { router, state, .. } = *wiring;
    let batches = Arc::new(Batches {
        router: router.clone(),
        settings: state.settings.clone(),
        scripts: state.scripts.clone(),
        jobs: Arc::clone(&basics.jobs),
        profiles: Arc::clone(&computing.profiles),
        planner: Arc::clone(&basics.planner),
        conflicts: Arc::clone(&basics.conflicts),
        attempts: attempts(wiring, basics, computing),
    });
    let forwarder = Arc::new(Forwarder {
        crowding: Arc::clone(&basics.crowding),
        disputes: Arc::clone(&state.disputes),
        time: Arc::clone(&basics.time),
        settings: state.settings.clone(),
        profiles: Arc::clone(&computing.profiles),
        router: router.clone(),
        jobs: Arc::clone(&basics.jobs),
        planner: Arc::clone(&basics.planner),
        writer: Arc::clone(&basics.writer),
        records: Arc::clone(&basics.records),
    });
    let executor = Arc::new(Executor {
        key_turns: Arc::clone(&basics.key_turns),
        conflicts: Arc::clone(&basics.conflicts),
        planner: Arc::clone(&basics.planner),
        records: Arc::clone(&basics.records),
        plans: Arc::clone(&basics.plans),
        batches: Arc::clone(&batches),
        independent: Arc::clone(&basics.independent),
        forwarder,
    });
    let guests = Arc::new(Guests {
        users: state.users.clone(),
        scripts: state.scripts.clone(),
        executor: Arc::clone(&executor),
        guards: OnceLock::new(),
    });
    let drafts = Drafts {
        reads: DraftReads {
            planner: Arc::clone(&basics.planner),
            time: Arc::clone(&basics.time),
            conflicts: Arc::clone(&basics.conflicts),
            plans: Arc::clone(&basics.plans),
            fetcher: Arc::clone(&computing.fetcher),
        },
        runner: Arc::clone(&computing.runner),
        executor: Arc::clone(&executor),
    };
    Batching {
        batches,
        guests,
        executor,
        drafts,
    }
}

/// The components of the control plane that the gateway calls.
pub(crate) struct Services {
    pub lookup: Arc<OutcomeLookup>,
    pub sessions: Arc<ClientSessions>,
    pub questions: Questions,
    pub copier: Arc<Copier>,
    pub chores: Arc<Chores>,
    pub cluster_users: Arc<ClusterUsers>,
    pub cluster_settings: Arc<ClusterSettings>,
    pub leaving: Arc<Leaving>,
}

fn services(wiring: &Wiring<'_>, basics: &Basics, batching: &Batching) -> Services {
    let Wiring { router, state, .. } = *wiring;
    let lookup = Arc::new(OutcomeLookup {
        router: router.clone(),
        planner: Arc::clone(&basics.planner),
    });
    let sessions = Arc::new(ClientSessions::new(
        router.clone(),
        Arc::clone(wiring.groups),
        Arc::clone(&basics.planner),
        Arc::clone(&basics.writer),
        state.memory.clone(),
    ));
    let questions = Questions {
        lookup: Arc::clone(&lookup),
        sessions: Arc::clone(&sessions),
    };
    let copier = Arc::new(Copier {
        router: router.clone(),
        planner: Arc::clone(&basics.planner),
    });
    let chores = Arc::new(Chores {
        router: router.clone(),
        stopping: Arc::clone(wiring.stopping),
        executor: Arc::clone(&batching.executor),
        is_paused: OnceLock::new(),
    });
    let cluster_users = Arc::new(ClusterUsers {
        router: router.clone(),
        users: state.users.clone(),
        planner: Arc::clone(&basics.planner),
        writer: Arc::clone(&basics.writer),
    });
    let cluster_settings = Arc::new(ClusterSettings {
        router: router.clone(),
        settings: state.settings.clone(),
        local_settings: state.local_settings.clone(),
        planner: Arc::clone(&basics.planner),
        time: Arc::clone(&basics.time),
        writer: Arc::clone(&basics.writer),
    });
    let leaving = Arc::new(Leaving {
        router: router.clone(),
        leader_watch: state.leader_watch.clone(),
        heartbeat: Duration::from_millis(wiring.config.timeouts.heartbeat_ms),
    });
    Services {
        lookup,
        sessions,
        questions,
        copier,
        chores,
        cluster_users,
        cluster_settings,
        leaving,
    }
}

/// The commands on change feeds, and the task that runs their mergers.
pub(crate) struct Feeding {
    pub feeds: Arc<Feeds>,
    pub keeper: Arc<Keeper>,
}

fn feeding(wiring: &Wiring<'_>, basics: &Basics, batching: &Batching, services: &Services) -> Feeding {
    let Wiring { router, state, .. } = *wiring;
    let feeds = Arc::new(Feeds {
        users: state.users.clone(),
        executor: Arc::clone(&batching.executor),
        cluster_users: Arc::clone(&services.cluster_users),
    });
    let context = Arc::new(MergeContext {
        router: router.clone(),
        settings: state.settings.clone(),
        planner: Arc::clone(&basics.planner),
        time: Arc::clone(&basics.time),
        copier: Arc::clone(&services.copier),
        feeds: Arc::clone(&feeds),
    });
    let keeper = Arc::new(Keeper {
        stopping: Arc::clone(wiring.stopping),
        context,
    });
    Feeding { feeds, keeper }
}
