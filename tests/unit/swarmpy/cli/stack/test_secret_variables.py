"""Secrets as variables and from commands, through the CLI and the manager's real API."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.docker_json.extension_fields import preserve_extension_fields
from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.service import spec_document
from swarmpy.docker_json.service_request import parse_service_request
from swarmpy.errors import SwarmError
from swarmpy.manager.api.payloads import SecretAndConfigDataProvider
from swarmpy.manager.policy.quotes import read_secret
from swarmpy.manager.store.tables import SERVICES
from swarmpy.model.cluster.node import Capability
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.spec.secret_variables import MAX_ENTRY_BYTES, secret_variables, variable_reference
from swarmpy.model.spec.service_spec import STACK_LABEL, Mount
from swarmpy.model.states import MountType
from swarmpy.model.storage.changes.renames import twin_volume
from tests.support.deployers import service_spec
from tests.support.projects import write_files
from tests.support.users import access_api
from tests.unit.swarmpy.cli.stack.test_bind_mounts import DEPLOY, PLAN, Shop

ALLOWED = f"{DEPLOY} --allow-commands"
CREATE = "service create -d --resolve-image never --name shop_web"
UPDATE = "service update -d --resolve-image never shop_web"
UNUSABLE = {"has a NUL byte": b"a\0b", "is not valid UTF-8": b"a\xffb", "has more than": b"a" * (MAX_ENTRY_BYTES - 3)}


class SecretShop(Shop):
    def declare(self, web="environment: {URL: 'secret://db'}", secrets="db: {x-command: cat value}"):
        write_files(self.root, {"compose.yaml": f"services:\n  web: {{image: web, {web}}}\nsecrets: {{{secrets}}}\n"})

    def variables(self):
        references = secret_variables(self.service().spec.task.container)
        return {name: read_secret(self.api.store.view(), one.payload) for name, one in references.items()}

    @property
    def env(self):
        return self.service().spec.task.container.env

    @property
    def is_untouched(self):
        return not self.secrets() and not list(self.api.store.view().all(SERVICES))


@pytest.fixture
async def shop(tmp_path, monkeypatch):
    root = write_files(tmp_path / "shop", {"value": "canary-1\n"})
    monkeypatch.chdir(root)
    async with access_api() as api:
        project = SecretShop(api, root)
        project.declare()
        await project.add_node("a", capabilities=tuple(Capability))
        yield project


async def test_new_output_is_a_new_version_and_the_same_output_changes_nothing(shop):
    await shop.log_in("managers")
    printed = await shop.run(ALLOWED)
    assert "Running cat for secret shop_db\n" in printed
    assert (shop.variables(), shop.env) == ({"URL": b"canary-1"}, ())
    first = shop.service()
    printed += await shop.run(f"{PLAN} --allow-commands") + await shop.run(ALLOWED)
    assert shop.service() == first
    write_files(shop.root, {"value": "canary-2"})
    printed += await shop.run(f"{PLAN} --allow-commands --show-values", status=2)
    assert "shop_db as $URL (version 2)" in printed
    assert shop.variables() == {"URL": b"canary-1"}
    printed += await shop.run(ALLOWED)
    assert shop.variables() == {"URL": b"canary-2"}
    assert "version 1 of secret shop_db" in await shop.run("service rollback -d shop_web")
    assert shop.variables() == {"URL": b"canary-1"}
    assert "canary" not in printed


async def test_commands_run_only_when_allowed(shop):
    shop.declare(secrets="db: {x-command: touch ran}")
    for line in (DEPLOY, PLAN):
        printed = await shop.run(line, status=1)
        assert "compose.yaml:3: secrets.db.x-command: touch\nIf you trust its files, add --allow-commands." in printed
    await shop.run("stack config")
    assert shop.is_untouched
    assert not (shop.root / "ran").exists()


async def test_failing_command_stops_the_deploy_before_the_first_change(shop):
    shop.declare(secrets="db: {x-command: cat value}, other: {x-command: [sh, -c, 'cat value; exit 3']}")
    printed = await shop.run(ALLOWED, status=1)
    assert "compose.yaml:3: secrets.other.x-command: sh exited with status 3" in printed
    assert "canary" not in printed
    assert shop.is_untouched


@pytest.mark.parametrize(
    ("web", "secrets", "message"),
    [
        ("", "db: {x-command: 'cat value | head -1'}", 'runs without a shell, so "|" would be an argument'),
        ("", "db: {driver: exec, driver_opts: {command: cat value}}", "use a file or a secret's x-command"),
        ("", "db: {x-command: ''}", "is not a command"),
        ("", "db: {x-command: cat value, file: value}", "needs one of file, content, environment, x-command"),
        ("build: {context: ., secrets: [db]}", "db: {x-command: cat value}", "comes from a command, and a build"),
        ("environment: {a/b: 'secret://db'}", "db: {file: value}", "environment.a/b: 'a/b' cannot be set from a"),
    ],
)
async def test_mistakes_in_the_file_are_refused(shop, web, secrets, message):
    shop.declare(web, secrets)
    assert message in await shop.run(f"{ALLOWED} --build", status=1)


async def test_command_of_an_included_file_runs_in_its_directory_and_an_override_replaces_it(shop):
    included = "secrets: {db: {x-command: [cat, value]}}"
    write_files(shop.root, {"lib/value": "included", "lib/more.yaml": included, "prod.yaml": included})
    main = "include: [lib/more.yaml]\nservices: {web: {image: web, environment: [URL=secret://db]}}"
    write_files(shop.root, {"compose.yaml": main})
    await shop.run(ALLOWED)
    assert shop.variables() == {"URL": b"included"}
    await shop.run(f"{ALLOWED} -c prod.yaml")
    assert shop.variables() == {"URL": b"canary-1"}


async def test_stack_may_have_only_a_secret(shop):
    write_files(shop.root, {"compose.yaml": "secrets: {token: {name: token, x-command: cat value}}"})
    assert "x-command: cat value" in await shop.run("stack config")
    await shop.run(ALLOWED)
    assert read_secret(shop.api.store.view(), shop.secrets()["token"].payload) == b"canary-1"


async def test_secret_of_a_build_is_also_sent_if_a_variable_refers_to_it(shop):
    shop.declare("environment: {URL: 'secret://db'}, build: {context: ., secrets: [db]}", "db: {content: x}")
    await shop.run()
    assert shop.variables() == {"URL": b"x"}


@pytest.mark.parametrize(
    ("web", "text"),
    [
        ("environment: {TEXT: '${TEXT:-secret://other}'}", "TEXT=secret://other"),
        ("environment: {URL: 'secret://vault/db'}", "URL=secret://vault/db"),
    ],
)
async def test_only_a_written_reference_to_a_declared_secret_counts(shop, web, text):
    write_files(shop.root, {".env": "URL=secret://db", "more.yaml": "services: {web: {environment: []}}"})
    shop.declare(web, "db: {content: x}")
    printed = await shop.run(f"{DEPLOY} -c more.yaml")
    assert (shop.variables(), shop.env) == ({}, (text,))
    assert "Warning" not in printed


@pytest.mark.parametrize(
    ("web", "error"),
    [
        ("environment: {URL: 'secret://dbb'}", 'no secret "dbb" is declared; did you mean db?'),
        ("environment: {URL: 'secret://other'}", "or write ${URL:-secret://other} to pass that text"),
        ("environment: {URL: '${URL}'}", "from another variable, not the secret: write `URL: secret://db`"),
        ("environment: ['URL=${URL}']", "from another variable"),
        ("environment: [URL]", "from another variable"),
        ("env_file: .env", "URL would get the text secret://db from an env file"),
        ("env_file: other.env", "in environment, and declare the secret"),
        ("env_file: url.env", "a reference must be the whole value"),
        ("environment: {URL: 'pg://u:secret://db@h'}", "a reference must be the whole value"),
    ],
)
async def test_a_reference_that_would_stay_text_is_refused(shop, web, error):
    files = {".env": "URL=secret://db", "other.env": "URL=secret://other", "url.env": "URL=pg://u:secret://db@h"}
    write_files(shop.root, files)
    shop.declare(web, "db: {content: x}")
    printed = await shop.run(DEPLOY, status=1)
    assert error in printed and "a database may have that text as its password" in printed


async def test_the_edit_for_an_applications_own_reference_works(shop):
    write_files(shop.root, {".env": "URL=secret://vault"})
    shop.declare("env_file: .env", "db: {content: x}")
    assert "`URL: ${URL:-secret://vault}` there to pass that text" in await shop.run(DEPLOY, status=1)
    shop.declare("env_file: .env, environment: {URL: '${URL:-secret://vault}'}", "db: {content: x}")
    await shop.run(DEPLOY)


async def test_the_edit_for_a_reference_in_an_env_file_works(shop):
    write_files(shop.root, {".env": "URL=secret://db"})
    shop.declare("env_file: .env, environment: {URL: 'secret://db'}", "db: {content: x}")
    await shop.run(DEPLOY)
    assert (shop.variables(), shop.env) == ({"URL": b"x"}, ())


async def test_output_of_stack_config_deploys_the_same(shop):
    write_files(shop.root, {"vars": "URL=overridden\nPRICE='$5'"})
    shop.declare("env_file: vars, environment: {URL: 'secret://db'}")
    await shop.run(ALLOWED)
    assert (shop.variables(), shop.env) == ({"URL": b"canary-1"}, ("PRICE=$5",))
    lines = (await shop.run("stack config")).replace("ROOT", str(shop.root)).splitlines(keepends=True)
    write_files(shop.root, {"elsewhere/all.yaml": "".join(one for one in lines if not one.startswith("Warning"))})
    await shop.run("stack plan --resolve-image never --allow-commands -c elsewhere/all.yaml shop")


@pytest.mark.parametrize("problem", UNUSABLE)
async def test_data_that_a_variable_cannot_hold_is_refused_everywhere(shop, problem):
    (shop.root / "bad").write_bytes(UNUSABLE[problem])
    shop.declare(secrets="db: {x-command: cat bad}")
    assert f"secrets.db.x-command: secret shop_db {problem}" in await shop.run(ALLOWED, status=1)
    assert shop.is_untouched
    await shop.run("secret create bad bad")
    shop.declare(secrets="db: {external: true, name: bad}")
    assert f"compose.yaml:2: services.web.environment.URL: secret bad {problem}" in await shop.run(status=1)
    assert problem in await shop.run(f"{CREATE} --secret source=bad,env=URL web", status=1)
    await shop.run("secret create good value")
    await shop.run(f"{CREATE} --secret source=good,env=URL --secret bad web")
    assert problem in await shop.run(f"{UPDATE} --secret-add source=bad,env=URL", status=1)
    assert "service shop_web cannot use the new data" in await shop.run("secret rotate -d good bad", status=1)
    assert shop.secrets()["good"].number == 1


async def test_variables_that_no_process_could_start_with_are_refused(shop):
    await shop.api.admin.secrets.create(SecretSpec(name="large", data=b"a" * 120_000))
    flags = " ".join(f"--secret source=large,env=V{number}" for number in range(20))
    assert "mount the large ones as files" in await shop.run(f"{CREATE} {flags} web", status=1)


async def test_override_lets_a_client_without_the_vault_deploy_the_stored_value(shop):
    """kamal#1247."""
    await shop.run(ALLOWED)
    write_files(shop.root, {"ci.yaml": "secrets: {db: !override {external: true, name: shop_db}}"})
    assert "Warning" not in await shop.run(f"{DEPLOY} -c ci.yaml --prune")
    assert shop.variables() == {"URL": b"canary-1"}


async def test_flags_add_replace_and_remove_variables(shop):
    for name in ("one", "two"):
        await shop.api.admin.secrets.create(SecretSpec(name=name, data=name.encode()))
    assert "use --secret source=one,env=A" in await shop.run(f"{CREATE} -e A=secret://one web", status=1)
    printed = await shop.run(f"{CREATE} -e A=secret://six --secret source=one,env=B --secret source=one,env=C web")
    assert "the variable A is plain text, and does not refer to a secret: use --secret source=six,env=A" in printed
    assert "A has both a value and the secret two" in await shop.run(f"{UPDATE} --secret-add src=two,env=A", status=1)
    assert "B has both a value and the secret one" in await shop.run(f"{UPDATE} --env-add B=x", status=1)
    await shop.run(f"{UPDATE} --env-rm A --secret-add src=two,env=A --secret-add src=two,env=B")
    assert (shop.variables(), shop.env) == ({"A": b"two", "B": b"two", "C": b"one"}, ())
    await shop.run(f"{UPDATE} --env-rm A --env-add A=plain --secret-rm one")
    assert (shop.variables(), shop.env) == ({"B": b"two"}, ("A=plain",))
    assert " two -> $B\n" in await shop.run("service inspect --pretty shop_web")
    assert "is in use by service shop_web" in await shop.run("secret rm two", status=1)
    assert "Updating service shop_web" in await shop.run("secret rotate -d two value")
    assert shop.variables() == {"B": b"canary-1\n"}
    assert "ends with a newline" in await shop.run(f"{UPDATE} --secret-add src=two,env=D")
    for flags, status, message in (
        ("--secret-add src=one,env=X --secret-add src=two,env=X", 1, "is set from two secrets"),
        ("--secret-add src=one,env=X,mode=0400", 2, "mode= is for files"),
        ("--secret-add src=one,env=", 2, "cannot be set from a secret"),
        ("--config-add src=one,env=X", 1, "a config cannot be an environment variable"),
    ):
        assert message in await shop.run(f"{UPDATE} {flags}", status=status)


async def test_deployer_cannot_refer_to_the_secret_of_another_stack(shop):
    bank = await shop.api.admin.secrets.create(SecretSpec(name="bank_db", labels={STACK_LABEL: "bank"}, data=b"\0"))
    await shop.log_in("managers")
    shop.declare(secrets="db: {external: true, name: bank_db}")
    printed = await shop.run(status=1)
    assert "services.web.environment.URL: " in printed
    assert "--allow secret=bank_db" in printed
    assert "NUL" not in printed + await shop.run(
        f"{CREATE} -l {STACK_LABEL}=shop --secret source=bank_db,env=URL web", status=1
    )
    disguised = replace(variable_reference("shop_db", "URL"), payload=bank.payload)
    assert not (await shop.api.admin.services.check(service_spec(secrets=(disguised,)))).conflicts


async def test_only_a_node_with_the_task_gets_the_data(shop):
    await shop.run(ALLOWED)
    await shop.start_task()
    provider, payload = SecretAndConfigDataProvider(shop.api.store), shop.secrets()["shop_db"].payload
    assert provider.get("a", payload) == b"canary-1"
    with pytest.raises(SwarmError, match="no task on this node uses it"):
        provider.get("b", payload)


async def test_reference_survives_a_client_that_knows_only_dockers_fields(shop):
    await shop.run(ALLOWED)
    spec = shop.service().spec
    document = json.loads(json.dumps(spec_document(spec)))
    (secret,) = document["TaskTemplate"]["ContainerSpec"]["Secrets"]
    del secret["SecretVersion"]
    assert secret.keys() == {"File", "SecretID", "SecretName"}
    body = JsonObject(document)
    updated = preserve_extension_fields(parse_service_request(body), spec, body)
    assert updated.task.container.secrets == spec.task.container.secrets


def test_services_whose_variables_have_different_secrets_are_not_twins():
    def worker(name, secret):
        volume = Mount(type=MountType.VOLUME, source="shop_data", target="/data")
        return service_spec(name, mounts=(volume,), secrets=(variable_reference(secret, "QUEUE"),))

    assert twin_volume(worker("shop_a", "one"), worker("shop_b", "one")) == "shop_data"
    assert twin_volume(worker("shop_a", "one"), worker("shop_b", "two")) == ""
