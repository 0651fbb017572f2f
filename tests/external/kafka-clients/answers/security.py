"""Scenarios with users, signing in, rules and quotas."""

import base64
import hashlib
import hmac

from answers.client import TOPIC, Client
from answers.wire import Message

SHA_256, SHA_512 = 1, 2
SALT, ITERATIONS = b"sixteen bytes ..", 4_096
ANY, MATCH, LITERAL, PREFIXED = 1, 2, 3, 4
READ, WRITE, DENY, ALLOW = 3, 4, 2, 3


def salted(password: str) -> bytes:
    return hashlib.pbkdf2_hmac("sha256", password.encode(), SALT, ITERATIONS)


def credential(user: str, **fields: object) -> Message:
    secret = {"Iterations": ITERATIONS, "Salt": SALT, "SaltedPassword": salted("right")}
    return {"Name": user, "Mechanism": SHA_256} | secret | fields


def users(client: Client) -> None:
    user, missing = client.name("user"), client.name("missing")
    changes: dict[str, Message] = {
        "a user": {"Upsertions": [credential(user)]},
        "few iterations": {"Upsertions": [credential(missing, Iterations=1)]},
        "many iterations": {"Upsertions": [credential(missing, Iterations=99_999)]},
        "an unknown mechanism": {"Upsertions": [credential(missing, Mechanism=9)]},
        "an empty name": {"Upsertions": [credential("")]},
        "twice": {"Upsertions": [credential(missing)] * 2},
        "an unknown user": {"Deletions": [{"Name": missing, "Mechanism": SHA_256}]},
        "another mechanism": {"Deletions": [{"Name": user, "Mechanism": SHA_512}]},
    }
    for case, change in changes.items():
        client.case("AlterUserScramCredentials", case, **change)
    client.case("DescribeUserScramCredentials", "named", Users=[{"Name": user}, {"Name": missing}])
    client.case("DescribeUserScramCredentials", "twice", Users=[{"Name": user}] * 2)
    client.case("DescribeUserScramCredentials", "all", Users=None)
    client.case("AlterUserScramCredentials", "a deletion", Deletions=[{"Name": user, "Mechanism": SHA_256}])


def signing_in(client: Client) -> None:
    user = client.name("user")
    client.prepare("AlterUserScramCredentials", Upsertions=[credential(user)])
    for mechanism in ("SCRAM-SHA-256", "NONSENSE"):
        client.connect(client.broker.sasl_address)
        client.case("SaslHandshake", mechanism, Mechanism=mechanism)
    for password in ("right", "wrong"):
        client.connect(client.broker.sasl_address)
        client.prepare("SaslHandshake", Mechanism="SCRAM-SHA-256")
        first = f"n={user},r=nonce"
        challenge = client.case("SaslAuthenticate", f"{password}, first", AuthBytes=f"n,,{first}")["AuthBytes"].decode()
        final = f"c=biws,{challenge.split(',')[0]}"
        key = hmac.digest(salted(password), b"Client Key", "sha256")
        signature = hmac.digest(hashlib.sha256(key).digest(), f"{first},{challenge},{final}".encode(), "sha256")
        proof = base64.b64encode(bytes(a ^ b for a, b in zip(key, signature, strict=True))).decode()
        client.case("SaslAuthenticate", f"{password}, final", AuthBytes=f"{final},p={proof}")
        if password == "right":
            client.case("SaslAuthenticate", "after signing in", AuthBytes=b"more")
    client.close()
    client.case("SaslAuthenticate", "without a handshake", AuthBytes=b"early")


def rules(client: Client) -> None:
    topic, principal = client.name("topic"), f"User:{client.name('user')}"
    rule = {"ResourceType": TOPIC, "ResourceName": topic, "Principal": principal, "Host": "*"}
    rule |= {"Operation": READ, "PermissionType": ALLOW}
    prefixed = rule | {"ResourceName": client.prefix, "ResourcePatternType": PREFIXED, "PermissionType": DENY}
    client.case("CreateAcls", "two", Creations=[rule, prefixed | {"Operation": WRITE}])
    client.case("CreateAcls", "again", Creations=[rule])
    wrong_rules: dict[str, Message] = {
        "an empty name": {"ResourceName": ""},
        "no kind of principal": {"Principal": "alice"},
        "another cluster": {"ResourceType": 4},
        "any operation": {"Operation": ANY},
        "a host": {"Host": "127.0.0.9", "Principal": principal + "2"},
    }
    for case, wrong in wrong_rules.items():
        client.case("CreateAcls", case, Creations=[rule | wrong])
    mine = {"ResourceTypeFilter": ANY, "ResourceNameFilter": None, "PatternTypeFilter": ANY, "HostFilter": None}
    every = mine | {"PrincipalFilter": principal, "Operation": ANY, "PermissionType": ANY}
    filters: dict[str, Message] = {
        "an unknown operation": {"Operation": 0},
        "none": {"ResourceNameFilter": "other"},
        "literal": {"ResourceNameFilter": topic, "PatternTypeFilter": LITERAL},
        "matching": {"ResourceNameFilter": topic, "PatternTypeFilter": MATCH},
    }
    for request in ("DescribeAcls", "DeleteAcls"):
        for case, narrower in filters.items():
            fields = every | narrower
            client.case(request, case, **fields if request == "DescribeAcls" else {"Filters": [fields]})


def quotas(client: Client) -> None:
    user = {"EntityType": "user", "MatchType": 0, "Match": client.name("user")}
    client.case("DescribeClientQuotas", "a user", Components=[user])
    client.case("DescribeClientQuotas", "all")
    client.case("DescribeClientQuotas", "an unknown kind", Components=[user | {"EntityType": "nonsense"}])
    client.case("DescribeClientQuotas", "an unknown match", Components=[user | {"MatchType": 9}])
    entity = [{"EntityType": "user", "EntityName": client.name("user")}]
    changes = {
        "a rate": (entity, "producer_byte_rate", 1000.0),
        "a rate of nothing": (entity, "consumer_byte_rate", 0.0),
        "an unknown key": (entity, "nonsense", 1000.0),
        "a share of time": (entity, "request_percentage", 50.0),
        "a client id": ([entity[0] | {"EntityType": "client-id"}], "producer_byte_rate", 1000.0),
    }
    for case, (whose, key, value) in changes.items():
        entry = {"Entity": whose, "Ops": [{"Key": key, "Value": value}]}
        client.case("AlterClientQuotas", case, Entries=[entry], ValidateOnly=True)


SCENARIOS = [users, signing_in, rules, quotas]
