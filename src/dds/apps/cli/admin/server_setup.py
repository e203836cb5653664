"""`dds gateway setup` and `dds s3 setup`: write a public server's settings, its unit and the Caddyfile. They start nothing."""

from __future__ import annotations

import inspect
import os
import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from dds.apps.cli.admin.systemd_units import (
    DirectoryOption,
    SystemOption,
    check_files,
    plan_units,
    say_if_units_cannot_run,
    write_files,
)
from dds.apps.cli.common.node_home import service_hint
from dds.apps.cli.common.session import Session, command_hint
from dds.primitives.errors import InputError

if TYPE_CHECKING:
    from dds.runtime.services import Service
    from dds.storage.homes.home import Home
    from dds.storage.homes.server_config import C, ServerConfig

SYSTEM_CADDYFILE: Final = "/etc/caddy/Caddyfile"
Run = Callable[..., None]


def _shared_options(
    public_name: Annotated[str, typer.Argument(metavar="[DOMAIN]", help="The server's DNS name.", show_default=False)] = "",
    https_port: Annotated[int, typer.Option(metavar="PORT", min=1, max=65535, help="The port that visitors use.")] = 443,
    caddy_option: Annotated[
        list[str] | None, typer.Option(metavar="LINE", help="A global option of Caddy, such as 'email you@example.net'.")
    ] = None,
    system: SystemOption = None,
    directory: DirectoryOption = None,
    unit_name: Annotated[
        str | None, typer.Option(metavar="NAME", help="Begin the unit's name with dds-NAME. [default: the network's name]")
    ] = None,
    force: Annotated[bool, typer.Option("--force", help="Overwrite an existing unit that differs.")] = False,
) -> None: ...


def with_options_of(run: Run, setup: Run) -> Run:
    """Declare the shared options and those of `run` as the `**options` of `setup`."""
    found: dict[str, inspect.Parameter] = {}
    for function in setup, _shared_options, run:
        found.update(inspect.signature(function, eval_str=True).parameters)
    named = [each for each in found.values() if each.kind is not each.VAR_KEYWORD]
    setup.__signature__ = inspect.Signature(named)  # type: ignore[attr-defined]  # `parameters_of` reads it
    return setup


def gateway_setup(session: Session, **options: Any) -> None:
    """Set up a public gateway with HTTPS.

    Saves these options in gateway.toml, writes a systemd unit and a Caddyfile, and prints the steps that start both. It
    serves this home and each --publisher, also on their own domains. Repeat it to change an option or to add a publisher.
    """
    from dds.gateway.configured import settings_of
    from dds.gateway.publishers import parse_publisher
    from dds.runtime.services import gateway_node, gateway_service, node_service
    from dds.storage.homes.home import write_client_config
    from dds.storage.homes.server_config import GatewayConfig, gateway_config, gateway_of_node
    from dds.wire.invitation import GATEWAYS_MAX

    home = session.open_home()
    known = home.client_config()
    node = gateway_node(home)
    if (before := gateway_config(home)) is None:
        before = GatewayConfig() if node is None else gateway_of_node(node)
        before = replace(before, dns=before.dns or "system", only_own=True)
    config = _changed(session, before, options)
    kept = () if options["only_own"] else before.publisher
    config = replace(config, publisher=tuple(dict.fromkeys(map(parse_publisher, (*kept, *(options["publisher"] or ()))))))
    if config.wildcard:
        _check_wildcard(Path(config.wildcard), config.domain)
    settings = settings_of(config, home)
    service = gateway_service(home) if node is None else node_service(home)
    names = [prefix + name for name in config.domain for prefix in ("", "*.ipfs.", "*.ipns.")]
    _install(session, home, "gateway", config, service, names, options)
    if (url := config.public_url(config.domain[0])) not in known.public_gateways:
        others = [each for each in known.public_gateways if each not in map(before.public_url, before.domain)]
        write_client_config(home.config_file, replace(known, public_gateways=(url, *others)[:GATEWAYS_MAX]))
        session.say(f"note: this home's links and invitations now name {url}")
    if not settings.only_own:
        session.say("note: visitors can read anything on the network through it, at this home's expense")
    elif not settings.publishers:
        session.say(
            f"note: it serves only this home; add a member with: {command_hint('gateway setup --publisher ACCOUNT', session)}"
        )


def _check_wildcard(directory: Path, domains: Sequence[str]) -> None:
    """With a missing file Caddy would not start, and with a missing name every page would end in a TLS error."""
    from cryptography import x509

    from dds.runtime.caddyfile import WILDCARD_FILES, wildcard_names

    chain, key = (directory / name for name in WILDCARD_FILES)
    wanted = wildcard_names(domains)
    hint = f"--wildcard needs a directory with {chain.name} and {key.name} for {', '.join(wanted)}"
    if "`" in str(directory):
        raise InputError(f"a Caddyfile cannot name {directory}", hint="rename it without `")
    try:
        certificate = x509.load_pem_x509_certificate(chain.read_bytes())
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value.get_values_for_type(
            x509.DNSName
        )
        key.stat()
    except PermissionError:
        return  # only Caddy has to read them
    except OSError as error:
        raise InputError(f"cannot read {error.filename}: {error.strerror}", hint=hint) from None
    except ValueError, x509.ExtensionNotFound:
        raise InputError(f"{chain} is not a server's certificate in PEM format", hint=hint) from None
    if missing := [name for name in wanted if name not in names]:
        raise InputError(f"{chain} is not valid for {', '.join(missing)}", hint=hint)


def s3_setup(check_run_options: Callable[[Sequence[str], dict[str, object]], None]) -> Run:
    def setup(
        session: Session,
        bucket: Annotated[
            list[str] | None,
            typer.Option("--bucket", metavar="BUCKET", help="Also get a certificate for BUCKET.DOMAIN; repeatable."),
        ] = None,
        **options: Any,
    ) -> None:
        """Set up a public S3 server with HTTPS.

        Saves these options in s3.toml, writes a systemd unit and a Caddyfile, and prints the steps that start both.
        Repeat it to change an option or to add a bucket.
        """
        from dds.runtime.proxies import Proxies
        from dds.runtime.services import s3_service
        from dds.storage.homes.server_config import S3Config, s3_config

        home = session.open_home()
        before = s3_config(home) or S3Config()
        config = replace(_changed(session, before, options), bucket=tuple(dict.fromkeys((*before.bucket, *(bucket or ())))))
        check_run_options((), _saved_options(home, config))
        Proxies(config.trusted_proxy)
        names = [*config.domain, *(f"{each}.{name}" for name in config.domain for each in config.bucket)]
        _install(session, home, "s3", config, s3_service(home, ()), names, options)

    return setup


def with_s3_file(run: Run) -> Run:
    """Take the options that the command line leaves out from s3.toml."""

    @wraps(run)
    def configured(session: Session, **options: Any) -> None:
        from dds.storage.homes.home import Home, home_path
        from dds.storage.homes.server_config import s3_config

        home = Home(home_path(session.home))
        if (config := s3_config(home)) is not None:
            saved = _saved_options(home, config)
            options |= {name: saved[name] for name in (saved.keys() & options.keys()) - session.given}
        run(session, **options)

    return configured


def _saved_options(home: Home, config: ServerConfig) -> dict[str, Any]:
    from dataclasses import asdict

    saved = {name: value for name, value in asdict(config).items() if value or name in ("port", "trusted_proxy")}
    if config.request_log:
        saved["request_log"] = home.root / os.path.expanduser(config.request_log)
    return saved


def _changed(session: Session, before: C, options: Mapping[str, Any]) -> C:
    from dds.storage.disk.config_file import checked, field_types
    from dds.storage.homes.server_config import with_options

    kind: type = type(before)
    types = field_types(kind)
    given = {name: options[name] for name in session.given & types.keys() & options.keys()}
    config = with_options(before, given)
    names = [*map(_domain, config.domain)]
    if options["public_name"]:
        name = _domain(options["public_name"])
        names = [name, *names] if "domain" in given or name in names else [name]
    if not names:
        raise InputError("a public server needs a DNS name", hint="add it to the command, as in: setup example.net")
    if not config.port or config.port == config.https_port:
        raise InputError("behind a proxy the server needs a fixed port of its own", hint="choose another --port")
    if config.request_log and "request_log" in given and not Path(config.request_log).parent.is_dir():
        raise InputError(f"cannot write the request log to {config.request_log}", hint="create its directory")
    config = replace(config, domain=tuple(dict.fromkeys(names)))
    for name in given:
        checked(getattr(config, name), types[name])
    return config


def _domain(text: str) -> str:
    """Accepts what a browser's address bar shows."""
    from dds.primitives.ipns_names import is_dns_name

    name = text.strip().lower().removeprefix("https://").removeprefix("http://").rstrip("/.")
    if not is_dns_name(name) and name != "localhost":
        hint = "give one such as example.net, an international one as xn--...; a port goes in --https-port"
        raise InputError(f"not a DNS name: {text[:80]!r}", hint=hint)
    return name


def _install(
    session: Session,
    home: Home,
    server: str,
    config: ServerConfig,
    service: Service,
    names: list[str],
    options: Mapping[str, Any],
) -> None:
    from dds.client.checks.identity import PROTECT, ROOT_ON_SERVER
    from dds.runtime.caddyfile import caddyfile
    from dds.runtime.service_control import as_root, is_in_container, systemctl
    from dds.storage.disk.config_file import write_config
    from dds.storage.homes.server_config import gateway_config, s3_config, server_file
    from dds.storage.homes.working_key import working_key_of

    other = s3_config(home) if server == "gateway" else gateway_config(home)
    if other is not None and (other.port == config.port or set(other.domain) & set(config.domain)):
        raise InputError("the gateway and the S3 server cannot share a DNS name or a port", hint="choose another for this one")
    units, steps = _units_and_steps(session, server, service, options)
    check_files(units, force=options["force"], option="--unit-name")
    path = server_file(home, server)
    write_config(path, config)
    proxy = home.root / "Caddyfile"
    text = caddyfile(gateway_config(home), s3_config(home))
    is_proxy_new = not proxy.exists() or proxy.read_bytes() != text.encode()
    write_files({**units, proxy: text})

    needs_proxy = is_proxy_new or bool(options["public_name"])
    if is_in_container():  # its Caddy reads the home's Caddyfile at each start
        steps = [service_hint("restart" if is_proxy_new else "reload", session, service)]
    elif needs_proxy:
        steps.append(as_root(f"install --backup=numbered -m 644 {shlex.quote(str(proxy))} {SYSTEM_CADDYFILE}"))
        can_reload = "\tadmin off\n" not in text  # Caddy reloads through its admin endpoint
        steps.append(systemctl("reload-or-restart" if can_reload else "restart", "caddy", is_system=True))
    steps.append(command_hint("doctor", session))
    data = {"config": str(path), "caddyfile": str(proxy), "units": [*map(str, units)], "dns_names": names, "next": steps}
    session.result({**data, "url": config.public_url(config.domain[0])}, [*map(str, (path, proxy, *units))])
    if home.client_config().ledger and working_key_of(home) is None:
        session.say(f"first: {ROOT_ON_SERVER}; {PROTECT}")
    if needs_proxy:
        session.say(
            f"next: in the DNS, point {', '.join(names)} to this machine, and open TCP ports 80 and {config.https_port}"
        )
    if is_in_container():
        session.say("note: GATEWAY_ARGS in .env replaces these settings at each start; if you use it, change it too")
    elif needs_proxy:
        session.say("next: install Caddy; if it serves other sites already, merge the two Caddyfiles instead of replacing one")
    if units and not is_in_container():
        run = service_hint("start", session, service)
        say_if_units_cannot_run(session, f"{run}, and beside it: caddy run --config {shlex.quote(str(proxy))}")
    for step in steps:
        session.say(f"next: {step}")


def _units_and_steps(
    session: Session, server: str, service: Service, options: Mapping[str, Any]
) -> tuple[dict[Path, str], list[str]]:
    """The units to write, and the commands after which the server runs with its new settings."""
    from dds.runtime.service_control import systemctl, unit_of
    from dds.runtime.services import services_of
    from dds.storage.homes.server_config import server_file

    services = services_of(service.home) if service.module else [service]
    units, start = plan_units(session, services, options["system"], options["directory"], options["unit_name"])
    planned = [*units][-1]
    apply = "reload-or-restart" if server == "gateway" and server_file(service.home, server).exists() else "restart"
    is_placed = options["system"] is not None or options["directory"] or options["unit_name"]
    if (used := unit_of(service)) is not None and (service.module or not (is_placed or planned.exists())):
        return {}, [systemctl(apply, used.name, is_system=used.is_system)]  # a second unit would compete for the port
    if not planned.exists():
        return units, start
    if service.module:  # the node's units are those of `dds service install`, and have not been enabled
        return {}, start
    is_system = os.geteuid() == 0 if options["system"] is None else options["system"]
    if systemctl("restart", planned.name, is_system=is_system) in start:
        return units, start
    return units, [*start, systemctl(apply, planned.name, is_system=is_system)]
