"""Protobuf schemas and messages, for the schema registry and for everything that decodes its records.

A schema has two forms: the text of a `.proto` file, and a serialized `FileDescriptorProto` in base64. The modules of
this package need the extra `registry`.

Modules:

    descriptors     loads a schema and its imports from either form
    known_imports   the files that a schema may import without a reference
    compiler        turns text into a descriptor
    protoc          the helper that runs protoc with limits
    values          decodes messages to Python values

From `runtime` this package borrows helper.
"""
