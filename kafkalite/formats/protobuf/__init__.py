"""Protobuf schemas and messages, for the schema registry and for everything that decodes its records.

A schema has two forms: the text of a `.proto` file, and a serialized `FileDescriptorProto` in base64. `compiler` turns
text into a descriptor. The modules of this package need the extra `registry`.
"""
