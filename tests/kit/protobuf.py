"""Message classes from the text of a schema, as generated code has them. protoc runs in this process."""

import tempfile
from importlib.resources import files
from pathlib import Path
from typing import Any

from confluent_kafka.schema_registry.confluent import meta_pb2
from confluent_kafka.schema_registry.confluent.type import decimal_pb2
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.type import money_pb2
from grpc_tools import protoc

PROTO3 = 'syntax = "proto3";\n'


def compiled(text: str, **imports: str) -> Any:
    """Return the `FileDescriptor` of a schema. The keyword `city` is the text of the file `city.proto`."""
    standard_imports = descriptor_pb2.FileDescriptorSet()
    for module in (meta_pb2, decimal_pb2, money_pb2):
        standard_imports.file.add().ParseFromString(module.DESCRIPTOR.serialized_pb)

    with tempfile.TemporaryDirectory() as directory:
        for name, content in {"main": text, **imports}.items():
            Path(directory, f"{name}.proto").write_text(content, encoding="utf-8")
        Path(directory, "known").write_bytes(standard_imports.SerializeToString())
        paths = [f"-I{directory}", f"-I{files('grpc_tools') / '_proto'}", f"--descriptor_set_in={directory}/known"]
        status = protoc.main(["protoc", *paths, "--include_imports", f"-o{directory}/out", "main.proto"])
        assert status == 0
        output = descriptor_pb2.FileDescriptorSet.FromString(Path(directory, "out").read_bytes())

    # protoc lists each file after its imports, so the schema itself is the last.
    pool = descriptor_pool.DescriptorPool()
    for file in output.file:
        descriptor = pool.AddSerializedFile(file.SerializeToString())
    return descriptor


def message_class(file: Any, name: str) -> Any:
    """Return the class of a message by its full name."""
    return message_factory.GetMessageClass(file.pool.FindMessageTypeByName(name))
