"""Chains as the CAs of companies make them, with policies and name constraints. psql must agree on each."""

from relay_cases.connections import authority
from relay_cases.fixture import Fixture
from relay_cases.libpq import TLS, Comparison
from support.certificates import AUTHORITY, SERVER

HOST = "subjectAltName=DNS:db.test"
KEY_IDS = ("subjectKeyIdentifier=hash", "authorityKeyIdentifier=keyid")
FORBIDDEN = "name constraints"
MARK = "\ufeff"


def to(root: object, mode: str = "verify-full", host: str = "db.test") -> str:
    return f"host={host} hostaddr=127.0.0.1 sslmode={mode} sslrootcert={root}"


def test_policies_have_no_effect(t: Fixture) -> None:
    made = authority(t)
    with Comparison(t) as both:
        for number, (extension, outcome) in enumerate((
            ("certificatePolicies=critical,1.2.3.4", TLS),
            ("policyConstraints=critical,inhibitPolicyMapping:0", TLS),
            ("policyConstraints=critical,requireExplicitPolicy:0", TLS),
            ("policyConstraints=requireExplicitPolicy:0", TLS),
            ("policyMappings=critical,1.2.3.4:1.2.3.5", TLS),
            ("inhibitAnyPolicy=critical,0", TLS),
            ("1.2.3.4=critical,ASN1:NULL", "critical extension 1.2.3.4"),
        )):
            root = made.make(f"root{number}", "", AUTHORITY, extension)
            ca = made.make(f"ca{number}", root, AUTHORITY, extension)
            both.serve(**made.serving(made.make(f"db{number}", ca, SERVER, HOST, extension), ca))
            both.agree(to(made.folder / f"{root}.crt"), outcome)


def test_other_checks_apply_to_a_chain_with_policies(t: Fixture) -> None:
    made, policy = authority(t), "certificatePolicies=critical,1.2.3.4"
    made.make("forger", "", AUTHORITY, subject="root")
    made.make("short", "root", f"{AUTHORITY},pathlen:0")
    with Comparison(t) as both:
        for sent, outcome in (
            ([made.make("forged", "forger", AUTHORITY, policy), "forger"], "certificate"),
            ([made.make("plain", "root", SERVER, policy)], "may not sign"),
            ([made.make("past", "root", AUTHORITY, policy, is_expired=True)], "expired"),
            ([made.make("clients", "root", AUTHORITY, policy, "extendedKeyUsage=clientAuth")], "servers"),
            ([made.make("deep", "short", AUTHORITY, policy), "short"], "fewer CAs"),
            # The CA has certified its own new key, which doesn't count for the length.
            ([made.make("renewed", "short", AUTHORITY, *KEY_IDS, subject="short"), "short"], TLS),
        ):
            both.serve(**made.serving(made.make(f"below_{sent[0]}", sent[0], SERVER, HOST, *KEY_IDS), *sent))
            both.agree(to(made.folder / "root.crt"), outcome)
        both.serve(**made.serving(made.make("pinned", "root", SERVER, HOST, policy)))
        both.agree(to(made.folder / "pinned.crt"), "trusted CA")


def test_name_constraints(t: Fixture) -> None:
    made = authority(t)
    network, mail = "IP:10.0.0.0/255.0.0.0", "/CN=db/emailAddress="
    rows = (
        ("permitted;DNS:test,permitted;dirName:shop", "/O=Shop/CN=db", "DNS:db.test", TLS),
        ("permitted;DNS:test,permitted;dirName:shop", "/O=SHOP/OU=Sales/CN=db", "DNS:DB.Test", TLS),
        ("permitted;DNS:test,permitted;dirName:shop", "/O=Shopping/CN=db", "DNS:db.test", FORBIDDEN),
        ("permitted;DNS:test,permitted;dirName:shop", "/CN=db/O=Shop", "DNS:db.test", FORBIDDEN),
        ("permitted;DNS:test,permitted;dirName:shop", "/O=Shop/CN=db", "DNS:db.test,DNS:db.contest", FORBIDDEN),
        ("permitted;dirName:sales", "/O=Shop/OU=Sales/CN=db", "dirName:shop", FORBIDDEN),
        ("excluded;dirName:sales", "/O=Shop/CN=db", "DNS:db.test", TLS),
        ("excluded;dirName:sales", "/O=shop/OU=sales/CN=db", "DNS:db.test", FORBIDDEN),
        ("permitted;DNS:.db.test", "db", "DNS:db.test", FORBIDDEN),
        ("permitted;DNS:test,excluded;DNS:db.test", "db", "DNS:a.db.test", FORBIDDEN),
        # The common name counts as a host if no alternative name is one. Without any, the certificate is of version 1.
        ("permitted;DNS:test", "db.test", "", TLS),
        ("permitted;DNS:test", "db.other", "IP:10.0.0.1", FORBIDDEN),
        ("permitted;DNS:test", "db.other", "DNS:db.test", TLS),
        ("permitted;DNS:test", "db.other:5432", "IP:10.0.0.1", TLS),
        (f"permitted;dirName:shop,permitted;{network}", "/O=Shop/CN=db", "IP:10.1.2.3", TLS),
        (f"permitted;dirName:shop,permitted;{network}", "/O=Shop/CN=db", "IP:11.1.2.3", FORBIDDEN),
        (f"permitted;{network}", "db", "IP:::1", FORBIDDEN),
        ("permitted;email:shop.test", f"{mail}ann@shop.test", "email:bob@SHOP.test", TLS),
        ("permitted;email:shop.test", f"{mail}ann@a.shop.test", "DNS:db.test", FORBIDDEN),
        ("permitted;email:.shop.test", f"{mail}ann@a.shop.test", "DNS:db.test", TLS),
        ("permitted;email:ann@shop.test", "db", "email:bob@shop.test", FORBIDDEN),
        ("permitted;URI:shop.test", "db", "DNS:db.test", TLS),
        ("permitted;URI:shop.test", "db", "URI:https://other.test/", FORBIDDEN),
        ("permitted;RID:1.2.3", "db", "RID:1.2.3", FORBIDDEN),
        # Excludes the empty domain, and so all hosts.
        ("DER:3006a10430028200", "db", "DNS:db.test", FORBIDDEN),
        # Permits `test`, with a maximum, which RFC 5280 forbids.
        ("DER:300da00b3009820474657374810101", "db.test", "", FORBIDDEN),
    )
    with Comparison(t) as both:
        for number, (constraints, subject, alternatives, outcome) in enumerate(rows):
            ca = made.make(f"ca{number}", "root", AUTHORITY, f"nameConstraints=critical,{constraints}")
            extensions = (SERVER, f"subjectAltName={alternatives}") if alternatives else ()
            both.serve(**made.serving(made.make(f"db{number}", ca, *extensions, subject=subject), ca))
            both.agree(to(made.folder / "root.crt", "verify-ca"), outcome)


def test_constraints_of_a_root_reach_all_below_it(t: Fixture) -> None:
    made = authority(t)
    made.make("shop", "", AUTHORITY, "nameConstraints=critical,permitted;DNS:db.test,permitted;dirName:shop")
    inside = made.make("inside", "shop", AUTHORITY, "nameConstraints=critical,permitted;DNS:test", subject="/O=Shop/CN=ca")
    outside = made.make("outside", "shop", AUTHORITY, subject="/O=Other/CN=ca")
    with Comparison(t) as both:
        for number, (ca, common, host, outcome, psql) in enumerate((
            (inside, "db.test", "db.test", TLS, ""),
            (inside, "*.db.test", "a.db.test", TLS, ""),
            (outside, "db.test", "db.test", FORBIDDEN, ""),
            (inside, "no.test", "no.test", FORBIDDEN, ""),
            (inside, "*.no.test", "a.no.test", FORBIDDEN, TLS),
            (inside, "localhost", "localhost", FORBIDDEN, TLS),
        )):
            both.serve(**made.serving(made.make(f"db{number}", ca, SERVER, subject=f"/O=Shop/CN={common}"), ca))
            both.agree(to(made.folder / "shop.crt", host=host), outcome, psql=psql)


def test_netscape_types_count_and_distrust_is_not_skipped(t: Fixture) -> None:
    made = authority(t)
    ca = made.make("issuing", "root", AUTHORITY)
    made.openssl("x509 -in @issuing.crt -trustout -addreject serverAuth -out @distrusted.crt")
    with Comparison(t) as both:
        for number, (kind, outcome) in enumerate((("client", "servers"), ("critical,server", TLS), ("client,server", TLS))):
            both.serve(**made.serving(made.make(f"db{number}", ca, SERVER, HOST, f"nsCertType={kind}"), ca))
            both.agree(to(made.folder / "root.crt"), outcome)
        both.agree(to(made.joined("root.crt", "distrusted.crt")), "TRUSTED CERTIFICATE")


def test_files_with_a_byte_order_mark(t: Fixture) -> None:
    made = authority(t)
    made.make("client", "root", SERVER, subject="postgres")
    made.revocations("root", "root", "server")
    root, other, client, key, revoked = (
        MARK + (made.folder / name).read_text() for name in ("root.crt", "other.crt", "client.crt", "client.key", "root.crl")
    )
    with Comparison(t) as both:
        both.serve(**made.serving("server"), ssl_ca_file=f"{made.folder}/root.crt")
        for text, outcome in {root: TLS, root.replace("\n", "\r\n"): TLS, other + root: TLS, f"{other}Our CA:\n{root}": "certificate"}.items():
            both.agree(to("ca", host="localhost"), outcome, home={"ca": text})
        both.agree(to("ca", host="localhost") + " sslcrl=list", "revoked", home={"ca": root, "list": revoked})
        both.agree("sslmode=require sslcert=own sslkey=key", TLS, home={"own": client, "key": key})
