"""ServiceAccounts, their token Secrets, and the root CA's ConfigMap."""

import base64

import jwt

from tests.parity.controller_cases.suite import Suite

SUITE = Suite(
    "serviceaccount,serviceaccount-token,root-ca-cert-publisher",
    flags={"service-account-private-key-file": "{service_account_key}", "root-ca-file": "{ca}"},
)
_NAME, _UID = "kubernetes.io/service-account.name", "kubernetes.io/service-account.uid"
_ROOT_CA = "kube-root-ca.crt"


async def _create_token(case, annotations=None, **fields):
    metadata = {"annotations": {_NAME: "robot", **(annotations or {})}}
    await case.create("Secret", "token", metadata, type="kubernetes.io/service-account-token", **fields)


@SUITE.table({"account": ("ServiceAccount", "default"), "root-ca": ("ConfigMap", _ROOT_CA)})
async def deleted_object_is_recreated_after_a_rejected_write(case, row):
    kind, name = row
    await case.wait_for(kind, name)
    await case.reject(f"CREATE-{kind.lower()}s")
    await case.delete(kind, name)
    await case.settle()
    case.note("while rejected", await case.names(kind))
    await case.reject(None)
    case.note("annotations", (await case.wait_for(kind, name))["metadata"].get("annotations"))


@SUITE.table({"none": {}, "token": {"token": "eA=="}, "others": {"ca.crt": "eA==", "namespace": "eA=="}})
async def token_secret_gets_missing_fields(case, data):
    await case.create("ServiceAccount", "robot")
    await _create_token(case, data=data)
    await case.wait_for("Secret", "token", "data.token")
    await case.settle()
    secret = await case.get("Secret", "token")
    values = {key: base64.b64decode(value).decode() for key, value in secret["data"].items()}
    values["ca.crt"] = values["ca.crt"] == case.cluster.server.pki.ca_file.read_text()
    if "token" not in data:
        case.note("header", sorted(jwt.get_unverified_header(values["token"])))
        values["token"] = jwt.decode(values["token"], options={"verify_signature": False})
    case.note("secret", [secret["metadata"]["annotations"], values])


@SUITE.case
async def complete_token_secret_is_left_alone(case):
    await case.create("ServiceAccount", "robot")
    ca = base64.b64encode(case.cluster.server.pki.ca_file.read_bytes()).decode()
    await _create_token(case, data={"token": "eA==", "namespace": "eA==", "ca.crt": ca})
    await case.settle()
    case.note("annotations", await case.get("Secret", "token", "metadata.annotations"))


@SUITE.table({"missing": "other", "recreated": "robot"})
async def token_without_its_account_is_deleted(case, account):
    await case.create("ServiceAccount", account)
    await _create_token(case, {_UID: "earlier"})
    await case.settle()
    case.note("secrets", await case.names("Secret"))


@SUITE.table({"account": ("ServiceAccount", "robot"), "token": ("Secret", "token")})
async def deletion_cleans_up_the_other_object(case, deleted):
    await case.create("ServiceAccount", "robot", secrets=[{"name": "token"}, {"name": "other"}])
    await _create_token(case)
    await case.wait_for("Secret", "token", "data.token")
    await case.delete(*deleted)
    await case.settle()
    case.note("left", [await case.names("Secret"), await case.get("ServiceAccount", "robot", "secrets")])


@SUITE.table(
    {
        "data": {"data": {"ca.crt": "other", "extra": "x"}},
        "description": {"metadata": {"annotations": {"kubernetes.io/description": None, "a": "b"}}},
        "no-annotations": {"metadata": {"annotations": None}},
        "custom": {"metadata": {"annotations": {"kubernetes.io/description": "mine"}}},
    }
)
async def root_ca_config_map_is_repaired(case, patch):
    await case.wait_for("ConfigMap", _ROOT_CA)
    await case.patch("ConfigMap", _ROOT_CA, **patch)
    await case.settle()
    config_map = await case.get("ConfigMap", _ROOT_CA)
    case.note("annotations", config_map["metadata"]["annotations"])
    case.note("data", config_map["data"] == {"ca.crt": case.cluster.server.pki.ca_file.read_text()})


@SUITE.table({"populated": ("UPDATE-secrets", "robot"), "deleted": ("DELETE-secrets", "other")})
async def token_is_handled_after_a_rejected_write(case, row):
    write, account = row
    await case.create("ServiceAccount", account)
    await case.reject(write)
    await _create_token(case)
    await case.settle()
    case.note("while rejected", await case.get("Secret", "token", "data"))
    await case.reject(None)

    async def is_handled():
        # Upstream gives up after ten attempts, until the Secret changes.
        await case.error_of(case.patch("Secret", "token", metadata={"labels": {"a": "b"}}))
        secret = await case.get("Secret", "token")
        return secret is None or "data" in secret

    await case.wait_until(is_handled, "the token")
    case.note("secrets", await case.names("Secret"))


@SUITE.case
async def deleted_token_that_its_account_does_not_list_changes_nothing(case):
    await case.create("ServiceAccount", "robot", secrets=[{"name": "other"}])
    await _create_token(case)
    await case.wait_for("Secret", "token", "data.token")
    await case.delete("Secret", "token")
    await case.settle()
    case.note("secrets", await case.get("ServiceAccount", "robot", "secrets"))


@SUITE.table({"account": ("ServiceAccount", "default"), "root-ca": ("ConfigMap", _ROOT_CA)})
async def nothing_is_recreated_in_a_terminating_namespace(case, row):
    await case.wait_for(*row)
    await case.delete("Namespace", case.namespace)
    await case.delete(*row)
    await case.settle()
    case.note("names", await case.names(row[0]))
