"""Schemas keep their ids and texts, and records their meaning, whichever version leads the registry."""

import json
import threading
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, HTTPServer

from .site import Client

AFTER_MAP = "protobuf with a nested message after a map"
# Each format with a schema and a record. NAME makes the schema a new one.
TEMPLATES = {
    "avro": (
        """{"type": "record", "name": "NAME", "fields": [
            {"name": "note", "type": ["null", "string"], "default": null},
            {"name": "totals", "type": {"type": "map", "values": "long"}}]}""",
        {"note": "tea", "totals": {"cups": 2}},
    ),
    "protobuf": (
        """syntax = "proto3";
        message NAME {
          message Paid { int32 cents = 1; }
          map<string, int32> totals = 1;
          oneof kind { Paid paid = 2; string cancelled = 3; }
          string note = 4;
        }""",
        {"totals": {"cups": 2}, "paid": {"cents": 42}, "note": "tea"},
    ),
    # A leader of the release does not find an id that the new version gave to such a schema
    # (docs/dev/adr/017-schemas.md).
    AFTER_MAP: (
        'syntax = "proto3"; message NAME { map<string, int32> totals = 1; message Paid { int32 cents = 1; } }',
        {"totals": {"cups": 2}},
    ),
    "json": (
        '{"title": "NAME", "type": "object", "properties": {"note": {"type": "string"}}}',
        {"note": "tea"},
    ),
}


@dataclass(frozen=True)
class Registration:
    subject: str
    kind: str
    text: str
    id: int
    served: str


def format_of(kind: str) -> str:
    return kind.split()[0]


def register(client: Client, subject: str, kind: str, text: str) -> int:
    added = client.run("schema", "add", subject, "-", f"--type={format_of(kind)}", "--json", text=text)
    return int(json.loads(added)["id"])


def served_text(client: Client, schema_id: int) -> str:
    return str(client.ask("schema", "show", f"--id={schema_id}")["schema"])


class Schemas:
    """Adds a schema and a record at each step of the upgrade. The first step, on the release alone, has all kinds."""

    def __init__(self) -> None:
        self.registrations: list[Registration] = []

    def add_more(self, client: Client) -> None:
        kinds = list(TEMPLATES)
        if self.registrations:
            kinds.remove(AFTER_MAP)
            kinds = [kinds[len(self.registrations) % len(kinds)]]
        else:
            client.run("topic", "create", "typed")
        for kind in kinds:
            template, record = TEMPLATES[kind]
            subject = f"S{len(self.registrations)}"
            text = template.replace("NAME", subject)
            schema_id = register(client, subject, kind, text)
            assert all(schema_id != known.id for known in self.registrations), f"{schema_id} is given out again"
            self.registrations.append(Registration(subject, kind, text, schema_id, served_text(client, schema_id)))
            client.run("produce", "typed", "--encode", f"--subject={subject}", text=json.dumps(record))

    def import_again(self, client: Client) -> None:
        """Imports the same schemas from another registry. That fails if an id is taken to mean another schema."""
        pages: dict[str, object] = {"/subjects": [known.subject for known in self.registrations]}
        for known in self.registrations:
            schema = {"id": known.id, "schemaType": format_of(known.kind).upper(), "schema": known.text}
            pages[f"/subjects/{known.subject}/versions"] = [1]
            pages[f"/subjects/{known.subject}/versions/1"] = schema
            pages[f"/schemas/ids/{known.id}"] = schema | {"maxId": self.registrations[-1].id}

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                page = pages.get(self.path.split("?")[0])
                self.send_response(404 if page is None else 200)
                self.end_headers()
                self.wfile.write(json.dumps(page or {"error_code": 404, "message": "not found"}).encode())

            def log_message(self, format: str, *args: object) -> None:
                pass

        with HTTPServer(("127.0.0.1", 0), Handler) as server:
            threading.Thread(target=server.serve_forever, daemon=True).start()
            imported = client.ask("schema", "import", f"--from=http://127.0.0.1:{server.server_port}")
            server.shutdown()
        assert imported["versions"] == len(self.registrations), imported

    def check(self, client: Client) -> None:
        for known in self.registrations:
            assert served_text(client, known.id) == known.served, known
            assert register(client, known.subject, known.kind, known.text) == known.id, known
        decoded = [json.loads(line) for line in client.read("typed", "--decode")]
        assert decoded == [TEMPLATES[known.kind][1] for known in self.registrations], decoded
