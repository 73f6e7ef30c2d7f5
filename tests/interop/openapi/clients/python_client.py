"""Makes calls with a client from openapi-python-client: `python_client.py PACKAGE_FOLDER URL API_KEY`.

It reads a JSON list of calls, and prints a list of outcomes. calls.ts defines both.
"""

import enum
import importlib
import io
import json
import sys
import typing
from datetime import datetime
from pathlib import Path
from uuid import UUID

folder, url, api_key = Path(sys.argv[1]), sys.argv[2], sys.argv[3]
sys.path.insert(0, str(folder.parent))
package = importlib.import_module(folder.name)


def convert(value, annotation):
    """Converts a JSON value to the type that a generated function expects."""
    if typing.get_origin(annotation) is list:
        return [convert(item, typing.get_args(annotation)[0]) for item in value]
    for member in typing.get_args(annotation):
        if member is not type(None) and member is not package.types.Unset:
            return convert(value, member)
    if hasattr(annotation, "from_dict"):
        return annotation.from_dict(value)
    if annotation is datetime:
        return datetime.fromisoformat(value)
    if annotation is UUID or isinstance(annotation, enum.EnumType):
        return annotation(value)
    return value


def arguments_for(function, call):
    values = {**call.get("path", {}), **call.get("query", {}), **call.get("headers", {})}
    if "body" in call:
        values["body"] = {**call["body"], **{name: b"" for name in call.get("files", {})}}
    annotations = typing.get_type_hints(function)
    arguments = {}
    for name, value in values.items():
        python_name = name.replace("__", "_")
        arguments[python_name] = convert(value, annotations[python_name])
    for name, content in call.get("files", {}).items():
        file = package.types.File(io.BytesIO(content.encode()), f"{name}.txt", "text/plain")
        setattr(arguments["body"], name, file)
    return arguments


def make(call):
    [module] = folder.glob(f"api/*/{call['operation']}.py")
    function = importlib.import_module(f"{folder.name}.api.{module.parent.name}.{module.stem}").sync_detailed
    headers = {} if call.get("withoutKey") else {"apikey": api_key}
    try:
        arguments = arguments_for(function, call)
    except (AttributeError, TypeError, ValueError):
        return {"isInexpressible": True}
    try:
        response = function(client=package.Client(url, headers=headers), **arguments)
    except UnicodeEncodeError:
        return {"isInexpressible": True}
    except Exception as error:  # noqa: BLE001 - any crash of the client is an outcome
        return {"exception": repr(error)}
    parsed = response.parsed.to_dict() if hasattr(response.parsed, "to_dict") else response.parsed
    return {"status": response.status_code, "body": parsed}


json.dump([make(call) for call in json.load(sys.stdin)], sys.stdout)
