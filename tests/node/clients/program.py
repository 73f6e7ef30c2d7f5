"""Manages a namespace with the client that openapi-python-client generates. clients.test.js runs it."""

import os
from http import HTTPStatus
from typing import TypeVar

from d_gate_admin_api_client import AuthenticatedClient
from d_gate_admin_api_client import models as m
from d_gate_admin_api_client.api.bundle import apply, export
from d_gate_admin_api_client.api.consumer import add_credential, put_consumer
from d_gate_admin_api_client.api.document import increment_document
from d_gate_admin_api_client.api.gateway import status
from d_gate_admin_api_client.api.revision import list_revisions, rollback
from d_gate_admin_api_client.api.rollout import abort_rollout, start_rollout
from d_gate_admin_api_client.api.route import delete_route, get_route, list_routes, patch_route
from d_gate_admin_api_client.api.service import get_service, put_service

T = TypeVar("T")


def expect(kind: type[T], value: object) -> T:
    assert isinstance(value, kind), value
    return value


client = AuthenticatedClient(os.environ["DGATE_ADMIN"], token=os.environ["EDITOR_KEY"])
viewer = AuthenticatedClient(os.environ["DGATE_ADMIN"], token=os.environ["VIEWER_KEY"])

# A client sends only what is set, reads each choice, and knows the fields of plugins.
service = m.Service(
    urls=["http://127.0.0.1:9", m.WeightedEndpoint(url="http://127.0.0.1:10", weight=3)],
    protocol=m.Protocol.H2C,
    timeouts=m.TimeoutsConfig(request="5s", idle="none"),
    retry=m.RetryConfig(attempts=1),
    plugins=[m.PluginUse(name="cors", config=m.CorsPluginConfig(allow_origins=["*"]))],
)
tried = expect(m.Applied, put_service.sync("shop", "cart", client=viewer, body=service, dry_run=True))
assert [(change.op, change.before) for change in tried.changes] == [(m.ChangeOp.CREATE, None)]
assert expect(m.Problem, put_service.sync("shop", "cart", client=viewer, body=service)).code == "forbidden"
stored = expect(m.Service, put_service.sync("shop", "cart", client=client, body=service))
assert (stored.protocol, stored.updated_by) == (m.Protocol.H2C, "shop")
assert service.to_dict().items() <= stored.to_dict().items(), stored
assert stored.to_dict()["retry"] == {"attempts": 1}

# What was read can be sent back, and is not sent again while it is unchanged.
read = get_service.sync_detailed("shop", "cart", client=client)
etag = read.headers["etag"]
again = put_service.sync("shop", "cart", client=client, body=expect(m.Service, read.parsed), if_match=etag)
assert expect(m.Service, again).revision == stored.revision
unchanged = get_service.sync_detailed("shop", "cart", client=client, if_none_match=etag)
assert unchanged.status_code == HTTPStatus.NOT_MODIFIED
assert m.Service.from_dict(stored.to_dict() | {"later": 1}).to_dict()["later"] == 1

# A bundle with an owner, a patch, and its undo.
route = m.Route(namespace="shop", name="cart", paths=["/cart"], service="cart")
bundle = m.Bundle(routes=[route], collections=[m.Collection(namespace="shop", name="counters")])
expect(m.Applied, apply.sync(client=client, body=bundle, owner="shop-cart"))
patch = m.MergePatch.from_dict({"tags": ["new"]})
patched = expect(m.Route, patch_route.sync("shop", "cart", client=client, body=patch, message="a tag"))
assert (patched.tags, patched.owner) == (["new"], "shop-cart")
revisions = list_revisions.sync(client=client, namespace="shop")
assert revisions and not isinstance(revisions, m.Problem) and revisions.items[0].message == "a tag"
expect(m.Applied, rollback.sync(client=client, body=m.Rollback(undo=revisions.items[0].id)))
assert not expect(m.Route, get_route.sync("shop", "cart", client=client)).tags
routes = list_routes.sync(client=client, namespace="shop")
assert routes and not isinstance(routes, m.Problem) and [one.name for one in routes.items] == ["cart"]

# Credentials, counters and rollouts.
expect(m.Consumer, put_consumer.sync("shop", "ann", client=client, body=m.Consumer()))
wanted = m.NewCredentialWithGenerate(generate=m.NewCredentialWithGenerateGenerate.KEY)
assert expect(m.StoredCredential, add_credential.sync("shop", "ann", client=client, body=wanted)).key
counted = increment_document.sync("shop", "counters", "visits", client=client, body=m.Increment(by=2))
assert expect(m.Incremented, counted).value == 2
route.paths = ["/basket"]
new = m.NewRollout(namespace="shop", changes=m.Bundle(routes=[route]))
rollout = expect(m.Rollout, start_rollout.sync(client=client, body=new))
assert expect(m.Rollout, abort_rollout.sync(rollout.id, client=client)).status == m.RolloutStatus.ABORTED

assert expect(m.Bundle, export.sync(client=client)).services
assert not expect(m.GatewayStatus, status.sync(client=viewer)).caller.can_write
assert delete_route.sync_detailed("shop", "cart", client=client).status_code == HTTPStatus.NO_CONTENT
