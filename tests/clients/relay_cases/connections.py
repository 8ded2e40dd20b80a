"""How the relay reaches PostgreSQL. Most cases are tables of connection strings, variables and files, on which psql must agree."""

import contextlib
import shutil
import socket
import urllib.parse

from relay_cases.fixture import Fixture, mentions
from relay_cases.libpq import PLAIN, REFUSED, TLS, Comparison, Files
from support import relays
from support.certificates import AUTHORITY, EC, SERVER, Certificates
from support.expect import equal
from support.ports import free_port
from support.postgres import Postgres
from support.wait import wait_until

PASSWORD = "sesame @:/?#%+é\\"
ENCODED = urllib.parse.quote(PASSWORD, safe="")
ESCAPED = PASSWORD.replace("\\", "\\\\").replace(":", "\\:")
METHODS = {"by_scram": "scram-sha-256", "by_md5": "md5", "by_text": "password"}
PASSWORD_LINES = [f"host all {user} 127.0.0.1/32 {method}" for user, method in METHODS.items()]
ROOT = ".postgresql/root.crt"


def add_users(t: Fixture, *users: str) -> None:
    for user in users:
        t.sql(f"SET password_encryption = '{'md5' if user == 'by_md5' else 'scram-sha-256'}'")
        if not t.sql("SELECT to_regrole(%s)", user):  # roles outlast a case
            t.sql(f"CREATE ROLE {user}")
        t.sql(f"ALTER ROLE {user} LOGIN SUPERUSER PASSWORD '{PASSWORD}'")


def authority(t: Fixture) -> Certificates:
    """The CAs `root` and `other`, and `server` for localhost and 127.0.0.1 from the first."""
    made = Certificates(t.postgres, t.name)
    made.make("root", "", AUTHORITY)
    made.make("other", "", AUTHORITY)
    made.make("server", "root", SERVER, "subjectAltName=DNS:localhost,IP:127.0.0.1")
    return made


def relay_once(t: Fixture, url: str, **env: str) -> None:
    relay = t.relay(url, QUORATE_LOG="debug", HOME=str(t.folder), **env)
    t.catch_up()
    relay.stop()
    assert "sesame" not in relay.said(), relay.said()


def test_passwords_work_and_are_never_shown(t: Fixture) -> None:
    add_users(t, *METHODS)
    with Comparison(t, "local all postgres trust", *PASSWORD_LINES) as both:
        url = t.postgres.url(t.name, f"by_scram:{ENCODED}")
        said = t.run(url=f"{url}?typo=1", code=2) + relays.run("--help", env={"QUORATE_POSTGRES_URL": url})
        assert "sesame" not in said, said
        for user in METHODS:
            relay_once(t, t.postgres.url(t.name, f"{user}:{ENCODED}"))
            both.agree(t.postgres.url(t.name, f"{user}:sesame"), f'password authentication failed for user "{user}"')
        relay_once(t, f"postgresql:///{t.name}?host={t.postgres.folder}&port={t.postgres.port}&user=postgres")
        both.agree("user=by_scram", "PGPASSWORD")
        both.agree("user=by_scram", PLAIN, PGPASSWORD=PASSWORD)
        both.agree(f"user = by_scram password='{ESCAPED}'", PLAIN, PGPASSWORD="wrong")
        both.agree("user=by_scram password=open sesame", "quotes")


def test_password_files(t: Fixture) -> None:
    add_users(t, "by_scram")
    port, right, wrong = t.postgres.port, f"*:*:*:*:{ESCAPED}\n", "*:*:*:*:wrong\n"
    misses = f"#{wrong}db:*:*:*:a\n*:1:*:*:b\n*:*:db:*:c\n*:*:*:ann:d\n\\*:*:*:*:e\nlocal*:*:*:*:f\n127.0.0.1:*:*:*:g\n*:*:*:*\n\n"
    with Comparison(t, *PASSWORD_LINES, "local all by_scram scram-sha-256") as both:
        for text, outcome in {
            right + wrong: PLAIN,
            wrong + right: "authentication failed",
            misses: "wants a password",
            f"{misses}localhost:{port}:{t.name}:by\\_scram:{ESCAPED}:comment": PLAIN,
            right.replace("\n", "\r\n"): PLAIN,
        }.items():
            both.agree("user=by_scram", outcome, home={".pgpass": text})
        both.agree("user=by_scram", "authentication failed", home={".pgpass": right}, PGPASSWORD="wrong")
        both.agree("user=by_scram", PLAIN, home={".pgpass": wrong, "own": right}, PGPASSFILE="own")
        both.agree("user=by_scram passfile=own", PLAIN, home={".pgpass": wrong, "own": right}, PGPASSFILE=".pgpass")
        both.agree("user=by_scram passfile=public", "chmod 600", home={"public": right})
        both.agree("user=by_scram host=db hostaddr=127.0.0.1", PLAIN, home={".pgpass": f"127.0.0.1:*:*:*:a\ndb:*:*:*:{ESCAPED}"})
        both.agree(f"user=by_scram port={free_port()},{port} host=localhost,localhost", PLAIN, home={".pgpass": f"*:{port}:*:*:{ESCAPED}"})
        by_socket = f"localhost:*:*:*:a\n{t.postgres.folder}:*:*:*:{ESCAPED}"
        both.agree(f"user=by_scram host={t.postgres.folder}", PLAIN, home={".pgpass": by_socket})


def test_a_running_relay_reads_a_new_password(t: Fixture) -> None:
    add_users(t, "by_scram")
    file = t.folder / f"{t.name}.pgpass"
    file.touch(0o600)
    file.write_text(f"*:*:*:*:{ESCAPED}")
    with Comparison(t, *PASSWORD_LINES) as both:
        relay = t.relay(t.postgres.url(t.name, "by_scram"), HOME=str(t.folder), PGPASSFILE=str(file))
        t.catch_up()
        t.sql("ALTER ROLE by_scram PASSWORD 'renewed'")
        both.serve()
        wait_until("the old password has failed", lambda: "authentication failed" in relay.said())
        file.write_text("*:*:*:*:renewed")
        t.catch_up()
        relay.stop()


def test_demands_on_the_login(t: Fixture) -> None:
    add_users(t, *METHODS)
    made = authority(t)
    with Comparison(t, *PASSWORD_LINES) as both:
        both.agree("user=by_scram channel_binding=require", "channel_binding", PGPASSWORD=PASSWORD)
        both.serve(**made.serving("server"))
        for user, method in METHODS.items():
            for allowed in (method, f"gss,{method}", "!none"):
                both.agree(f"user={user} require_auth={allowed}", TLS, since=16, PGPASSWORD=PASSWORD)
            # The server would complain of this password, if it got it.
            for allowed in ("none", f"!{method}"):
                both.agree(t.postgres.url(t.name, f"{user}:wrong"), "require_auth", since=16, PGREQUIREAUTH=allowed)
        outcomes = {"none": TLS, "!md5": TLS, "md5": "'none'", "!none": "'none'", "none,!md5": "must list", "any": "must list"}
        for allowed, outcome in outcomes.items():
            both.agree(f"require_auth={allowed}", outcome, since=16)
        for user in ("postgres", "by_md5:wrong", "by_text:wrong"):
            both.agree(t.postgres.url(t.name, user), "channel_binding", PGCHANNELBINDING="require")
        for binding in ("disable", "prefer", "require"):
            both.agree(f"user=by_scram channel_binding={binding}", TLS, PGPASSWORD=PASSWORD)
        both.agree("user=by_scram sslmode=disable", "channel_binding", PGPASSWORD=PASSWORD, PGCHANNELBINDING="require")
        strictest = f"?sslmode=verify-full&sslrootcert={made.folder}/root.crt&channel_binding=require"
        relay_once(t, t.postgres.url(t.name, f"by_scram:{ENCODED}") + strictest)
        # The hash that is bound depends on the certificate's signature.
        for number, key in enumerate((f"{EC} -sha384", "rsa:2048 -sha512", "rsa:2048 -sigopt rsa_padding_mode:pss -sha384")):
            both.serve(**made.serving(made.make(f"bound{number}", key=key)))
            for version in ("TLSv1.2", "TLSv1.3"):
                both.agree(f"user=by_scram channel_binding=require ssl_max_protocol_version={version}", TLS, PGPASSWORD=PASSWORD)
        both.serve(**made.serving(made.make("edwards", key="ed25519")))
        both.agree("user=by_scram channel_binding=require", "channel_binding", PGPASSWORD=PASSWORD)
        both.agree("user=by_scram", TLS, psql=REFUSED, says="no channel binding", PGPASSWORD=PASSWORD)


def test_each_sslmode_checks_what_it_promises(t: Fixture) -> None:
    add_users(t, "only_tls", "only_plain")
    made = authority(t)
    ours, theirs = made.folder / "root.crt", made.folder / "other.crt"
    lines = ["hostssl all only_tls 127.0.0.1/32 trust", "hostnossl all only_plain 127.0.0.1/32 trust", "local all all trust"]
    with Comparison(t, *lines) as both:
        for mode, outcome in {"allow": PLAIN, "prefer": PLAIN, "require": "no TLS"}.items():
            both.agree(f"{t.url}?sslmode={mode}", outcome)
        both.agree(t.url, "no TLS", PGREQUIRESSL="1")
        both.agree(f"{t.url}?ssl=true", "no TLS")
        both.agree("user=only_tls sslmode=allow", "pg_hba.conf")
        both.serve(**made.serving("server"))
        for mode, anybody, only_tls, only_plain, trusting, distrusting in (
            ("disable", PLAIN, "pg_hba.conf", PLAIN, PLAIN, PLAIN),
            ("allow", PLAIN, TLS, PLAIN, PLAIN, PLAIN),
            ("prefer", TLS, TLS, PLAIN, TLS, PLAIN),
            ("require", TLS, TLS, "pg_hba.conf", TLS, "trusted CA"),
            ("verify-ca", "root.crt", "root.crt", "root.crt", TLS, "trusted CA"),
            ("verify-full", "root.crt", "root.crt", "root.crt", TLS, "trusted CA"),
        ):
            for user, outcome in {"postgres": anybody, "only_tls": only_tls, "only_plain": only_plain}.items():
                both.agree(f"{t.postgres.url(t.name, user)}?sslmode={mode}", outcome, SSL_CERT_FILE=str(theirs))
            both.agree(t.url, trusting, home={ROOT: ours}, PGSSLMODE=mode)
            both.agree(t.url, distrusting, home={ROOT: theirs}, PGSSLMODE=mode)
        both.agree(f"sslrootcert={theirs}", PLAIN, says="without TLS")
        both.agree(f"sslmode=verify-full sslrootcert={ours}", TLS, home={ROOT: theirs})
        both.agree(f"sslmode=verify-full host={t.postgres.folder}", PLAIN)
        both.agree("sslrootcert=system", TLS, since=16, home={ROOT: theirs}, SSL_CERT_FILE=str(ours))
        both.agree("sslrootcert=system", "trusted CA", since=16, home={ROOT: ours}, SSL_CERT_FILE=str(theirs))
        for mode in ("disable", "require"):
            both.agree("sslrootcert=system", "verify-full", since=16, PGSSLMODE=mode)
        both.agree("sslmode=verify-full", "sslrootcert=system", SSL_CERT_FILE=str(ours))
        both.agree("sslmode=require sslrootcert=missing", "missing", psql=TLS)
        both.agree("sslmode=require", "root.crt", home={ROOT: "garbage"})
        both.agree("sslmode=require sslnegotiation=direct", TLS if both.version >= 17 else "PostgreSQL at", since=17)
        both.agree("sslnegotiation=direct", "sslmode=require", since=17)
        both.serve(**made.serving("server"), ssl_max_protocol_version="TLSv1.2")
        both.agree(f"{t.url}?sslmode=require", TLS, PGSSLMINPROTOCOLVERSION="TLSv1.2")
        both.agree(f"{t.url}?sslmode=require", "ssl_min_protocol_version", PGSSLMINPROTOCOLVERSION="TLSv1.3")
        # What only the relay can't check is no reason to go on without TLS.
        both.serve(**made.serving(made.make("wide", key=EC.replace("256", "521"))))
        both.agree("sslmode=prefer", "TLS with PostgreSQL", psql=TLS)
        both.serve(**made.serving(made.make("long_hash", "root", SERVER, key=f"{EC} -sha512")))
        both.agree("sslmode=prefer", "cannot be checked", psql=TLS, home={ROOT: ours})


def test_names_in_certificates(t: Fixture) -> None:
    made = authority(t)
    with Comparison(t) as both:
        for number, (common, alternatives, right, wrong) in enumerate((
            ("db.test", "", "DB.test", "test x.db.test 127.0.0.1"),
            ("*.db.test", "", "a.db.test", "db.test a.b.db.test adb.test"),
            ("127.0.0.1", "", "127.0.0.1", "localhost"),
            ("db.test", "DNS:one.test,DNS:*.two.test,DNS:x*.test", "one.test a.two.test", "db.test xy.test"),
            ("db.test", "IP:127.0.0.1,IP:::1", "db.test 127.0.0.1 0::1", "127.0.0.2"),
            ("127.0.0.1", "DNS:db.test", "127.0.0.1 db.test", ""),
            ("127.0.0.1", "IP:127.0.0.2", "127.0.0.2", "127.0.0.1"),
        )):
            extensions = [f"subjectAltName={alternatives}"] if alternatives else []
            both.serve(**made.serving(made.make(f"named{number}", "root", SERVER, *extensions, subject=common)))
            for host in f"{right} {wrong}".split():
                outcome = TLS if host in right.split() else f"is not for {host}"
                both.agree(f"host={host} hostaddr=127.0.0.1 sslmode=verify-full", outcome, home={ROOT: made.folder / "root.crt"})
        both.agree("sslmode=verify-ca", TLS, home={ROOT: made.folder / "root.crt"})
        nameless = f"postgres://postgres@:{t.postgres.port}?hostaddr=127.0.0.1&sslmode=verify-full"
        both.agree(nameless, "needs a host", home={ROOT: made.folder / "root.crt"})


def test_chains_of_certificates(t: Fixture) -> None:
    made = authority(t)
    made.make("middle", "root", AUTHORITY)
    made.make("forger", "", AUTHORITY, subject="root")
    made.make("short", "", f"{AUTHORITY},pathlen:0")
    made.make("narrow", "", AUTHORITY, "nameConstraints=critical,permitted;DNS:db.test")
    with Comparison(t) as both:
        # webpki checks the first kind. The second is of X.509 version 1, and the third is marked as a CA.
        for kind, extensions in enumerate(((SERVER, "subjectAltName=DNS:localhost"), (), (AUTHORITY,))):
            for number, (issuer, sent, trusted, outcome) in enumerate((
                ("", [], ["own"], TLS),
                ("", [], ["root"], "trusted CA"),
                ("root", [], ["other", "root"], TLS),
                ("middle", ["middle"], ["root"], TLS),
                ("middle", [], ["root", "middle"], TLS),
                ("middle", [], ["root"], "trusted CA"),
                ("other", ["other"], ["root"], "trusted CA"),
                ("forger", ["forger"], ["root"], "certificate"),
                ("server", ["server"], ["root"], "certificate"),
                (made.make("old", "root"), ["old"], ["root"], "certificate"),
                (made.make("deep", "short", AUTHORITY), ["deep"], ["short"], "fewer CAs"),
                (made.make("signer", "root", AUTHORITY, "keyUsage=digitalSignature"), ["signer"], ["root"], "certificate"),
                (made.make("odd", "root", AUTHORITY, "1.2.3.4=critical,ASN1:NULL"), ["odd"], ["root"], "certificate"),
                (made.make("past", "root", AUTHORITY, is_expired=True), ["past"], ["root"], "expired"),
                (made.make("gone", "", AUTHORITY, is_expired=True), [], ["gone"], "expired"),
            )):
                own = made.make(f"kind{kind}row{number}", issuer, *extensions, subject="localhost")
                both.serve(**made.serving(own, *sent))
                roots = made.joined(*(f"{own if name == 'own' else name}.crt" for name in trusted))
                both.agree(f"postgres://postgres@localhost:{t.postgres.port}/{t.name}?sslmode=verify-full&sslrootcert={roots}", outcome)
        for own, root, host, outcome in (
            (made.make("expired", "root", SERVER, subject="db.test", is_expired=True), "root", "db.test", "expired"),
            (made.make("client", "root", AUTHORITY, "extendedKeyUsage=clientAuth", subject="db.test"), "root", "db.test", "servers"),
            (made.make("inside", "narrow", SERVER, "subjectAltName=DNS:db.test"), "narrow", "db.test", TLS),
            (made.make("outside", "narrow", SERVER, "subjectAltName=DNS:no.test"), "narrow", "no.test", "name constraints"),
            (made.make("common", "narrow", SERVER, subject="no.test"), "narrow", "no.test", "name constraints"),
            (made.make("first", "narrow", subject="no.test"), "narrow", "no.test", "name constraints"),
        ):
            both.serve(**made.serving(own))
            both.agree(f"host={host} hostaddr=127.0.0.1 sslmode=verify-full sslrootcert={made.folder}/{root}.crt", outcome)
        both.serve(**made.serving(made.make("below", "middle", SERVER)))
        both.agree(f"sslmode=verify-ca sslrootcert={made.folder}/middle.crt", TLS, psql=REFUSED)


def test_revocation_lists(t: Fixture) -> None:
    made = authority(t)
    made.make("middle", "root", AUTHORITY)
    made.make("forger", "", AUTHORITY, subject="middle")
    made.revocations("root", "root", "server")
    made.revocations("middle", "middle")
    made.revocations("forged", "forger")
    made.revocations("no_middle", "root", "middle")
    made.revocations("stale", "middle", dates="-crl_lastupdate 20200101000000Z -crl_nextupdate 20200102000000Z")
    url, home = f"{t.url}?sslmode=require", {ROOT: made.joined("root.crt", "middle.crt")}
    with Comparison(t) as both:
        for own in (made.make("new", "middle", SERVER), made.make("old", "middle")):
            made.revocations("no_server", "middle", own)
            both.serve(**made.serving(own, "middle"))
            for lists, outcome in {
                "root middle": TLS,
                "root no_server": "revoked",
                "no_middle middle": "revoked",
                "middle": "revocation list",
                "root forged": "revocation list",
                "root stale": "revocation list",
            }.items():
                files = [f"{name}.crl" for name in lists.split()]
                both.agree(url, outcome, home=home | {".postgresql/root.crl": made.joined(*files)})
                both.agree(url, outcome, home=home, PGSSLCRL=str(made.joined(*files)))
                folder = f"{own}-{'-'.join(files)}"
                t.postgres.run("mkdir", made.folder / folder)
                for file in files:
                    shutil.copy(made.folder / file, made.folder / folder)
                made.openssl(f"rehash @{folder}")
                both.agree(f"{url}&sslcrldir={made.folder / folder}", outcome, home=home)
        both.agree(url, "missing", psql=TLS, home=home, PGSSLCRL="missing")
        both.agree(url, "sslrootcert", psql=TLS, PGSSLCRL=str(made.folder / "root.crl"))


def test_client_certificates(t: Fixture) -> None:
    add_users(t, "by_cert")
    made = authority(t)
    made.make("new", "root", SERVER, subject="by_cert")
    made.make("old", "root", subject="by_cert", key="rsa:2048")
    made.make("deep", made.make("middle", "root", AUTHORITY), SERVER, subject="by_cert")
    made.make("foreign", "other", SERVER, subject="by_cert")
    made.openssl("pkey -in @new.key -outform DER -out @der.key")
    made.openssl("pkey -in @new.key -aes256 -passout pass:sesame -out @locked.key")

    def own(name: str, key: str = "") -> Files:
        return {".postgresql/postgresql.crt": made.folder / f"{name}.crt", ".postgresql/postgresql.key": made.folder / f"{key or name}.key"}

    url = t.postgres.url(t.name, "by_cert") + "?sslmode=require"
    with Comparison(t, "hostssl all by_cert 127.0.0.1/32 cert") as both:
        both.serve(**made.serving("server"))
        both.agree("sslcertmode=require", "sslcertmode", since=16, home=own("new"))
        both.serve(**made.serving("server"), ssl_ca_file=f"{made.folder}/root.crt")
        relay_once(t, f"{url}&sslcert={made.folder}/new.crt&sslkey={made.folder}/new.key")
        both.agree(url, "certificate")
        for home in (own("new"), own("old"), own("new", "der"), own("deep") | {ROOT: made.joined("root.crt", "middle.crt")}):
            both.agree(url, TLS, home=home)
        both.agree(f"{url}&sslcert={made.folder}/old.crt", TLS, home=own("foreign", "old"))
        both.agree(url, "PostgreSQL at", home=own("foreign"))
        both.agree(url, "not the key", home=own("new", "deep"))
        both.agree(url, "certificate", since=16, home=own("new"), PGSSLCERTMODE="disable")
        both.agree(url, TLS, since=16, home=own("new"), PGSSLCERTMODE="require")
        both.agree(t.url, "sslcertmode", since=16, PGSSLCERTMODE="require")
        both.agree(f"{url}&sslpassword=sesame", "passphrase", psql=TLS, home=own("new", "locked"))
        both.agree(f"{url}&sslkey=public", TLS, psql=REFUSED, says="chmod 600", home=own("new") | {"public": made.folder / "new.key"})


def test_several_hosts_lead_to_the_primary(t: Fixture) -> None:
    add_users(t, "by_scram")
    second = t.enter_context(contextlib.closing(Postgres()))
    with second.connect() as admin:
        admin.execute(f"CREATE DATABASE {t.name}")
    silent = t.enter_context(socket.create_server(("127.0.0.1", 0)))
    ports = {"primary": t.postgres.port, "second": second.port, "closed": free_port(), "silent": silent.getsockname()[1]}

    def url(names: str, user: str = "postgres") -> str:
        return f"postgres://{user}@{','.join(f'127.0.0.1:{ports[name]}' for name in names.split())}/{t.name}?connect_timeout=2"

    with Comparison(t, *PASSWORD_LINES) as both:
        both.agree(url("primary second"), PLAIN)
        both.agree(url("closed silent primary"), PLAIN)
        both.agree(url("closed silent"), "didn't answer")
        both.agree(url("primary second", "by_scram:wrong"), "authentication failed")
        both.agree(f"host={t.folder},localhost", PLAIN)
        two_ports = f"{ports['closed']},{ports['primary']}"
        both.agree(f"postgres:///{t.name}", PLAIN, PGUSER="postgres", PGHOST="localhost,localhost", PGPORT=two_ports)
        both.agree("host=localhost,localhost,localhost port=1,2", "one for each host")
        both.agree("host=localhost,localhost hostaddr=127.0.0.1", "hostaddr")
        second.stop()
        second.run("touch", "data/standby.signal")
        second.start()
        for wish in ("primary", "read-write"):
            both.agree(url("second primary"), PLAIN, PGTARGETSESSIONATTRS=wish)
        for wish in ("any", "prefer-standby"):
            both.agree(url("second primary"), PLAIN, psql="elsewhere", PGTARGETSESSIONATTRS=wish)
        for wish in ("standby", "read-only"):
            both.agree(url("second primary"), "needs the primary", psql="elsewhere", PGTARGETSESSIONATTRS=wish)
        mentions(t.run(url=url("second"), code=1), "primary")
        # A standby beside a primary that is down is an outage, which even a starting relay waits out.
        t.postgres.stop()
        relay = t.relay(url("second primary"), HOME=str(t.folder))
        wait_until("the relay has tried both", lambda: relay.metric("retries_total") > 0)
        both.serve()
        t.catch_up()
        relay.stop()


def test_services_options_and_unsupported_parameters(t: Fixture) -> None:
    service = f"[other]\nport=1\n\n[shop]\n# comment\n  host=127.0.0.1\nport={t.postgres.port}\nport=1\nuser=postgres\ndbname={t.name}\n"
    strict = f"{service}sslmode=require\n"
    with Comparison(t) as both:
        both.agree("postgres://?service=shop", PLAIN, home={".pg_service.conf": f"{service}[last]\nsslmode=require"}, PGUSER="nobody")
        both.agree(t.url, "no TLS", home={"own": strict}, PGSERVICE="shop", PGSERVICEFILE="own", PGSSLMODE="disable")
        both.agree("service=shop sslmode=disable", PLAIN, home={".pg_service.conf": strict})
        both.agree("service=shop", "no TLS", home={".pg_service.conf": "[other]", "etc/pg_service.conf": strict}, PGSYSCONFDIR="etc")
        both.agree(t.url, "not defined", PGSERVICE="missing", PGSYSCONFDIR=".")
        for line in ("password sesame", "service=other", "sslmod=require"):
            both.agree("service=shop", "service file", home={".pg_service.conf": service + line})
        both.agree(t.url, "no_such_setting", PGOPTIONS="-c no_such_setting=1")
        both.agree("options='-c work_mem=8MB -c search_path=x -c client_encoding=LATIN1'", PLAIN, PGOPTIONS="-c no_such_setting=1")
        both.agree("keepalives_idle=5 keepalives_interval=2 keepalives_count=2 tcp_user_timeout=9000 connect_timeout=0", PLAIN)
        both.agree("gssencmode=disable sslcompression=0 sslsni=0 client_encoding=UTF8 fallback_application_name=x", PLAIN)
        both.agree("keepalives=yes", "keepalives")
        both.agree(t.url, "PGGSSENCMODE", PGGSSENCMODE="require")
        both.agree(t.url, "PGREQUIREPEER", psql=PLAIN, PGREQUIREPEER="postgres")
        both.agree(t.url, "PGMINPROTOCOLVERSION", psql=PLAIN, PGMINPROTOCOLVERSION="3.2")
        both.agree(t.url, "PGSSLMODE", PGSSLMODE="require\udcff")


def test_a_transaction_timeout_does_not_apply(t: Fixture) -> None:
    if t.db.info.server_version < 170000:
        return
    t.sql(f"ALTER DATABASE {t.name} SET transaction_timeout = '1ms'")
    relay = t.start()
    t.emit("RPUSH", "jobs", "in time")
    t.catch_up()
    equal((t.jobs(), relay.metric("retries_total")), (["in time"], 0))
