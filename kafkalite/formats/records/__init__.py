"""Record batches as bytes: one envelope (Kafka's v2 batch header) and two kinds of payload. No disk, no clock.

Modules:

    envelope       the header, field by field
    checksum       the checksums of a batch
    compression    Kafka's codecs

    native         the payload of a native batch
    native_check   validates a native batch from the network
    kafka_v2       the payload that Kafka clients write
    batch          decodes either payload into columns
    runs           decodes consecutive small batches together
    conversion     converts native batches for Kafka clients

    limits         the sizes of records and batches
    split          splits a batch by size
    budget         limits the decoding for one request

    control        the bytes of a marker
    markers        which transactions of a log were committed
    dead_letter    the headers of dead letters, and the topics that can hold them
    partitioner    the partition of a key

Terms:

    *envelope*       A batch's header, which is the same for both kinds of payload.
    *native batch*   A batch whose payload is columns in MessagePack, as kafkalite's producers write it.
    *tiny batch*     A native batch with few records and no producer id.
    *seal*           To encode records as a batch that lacks only what the append assigns, such as its offset.
    *run*            Consecutive records of one partition that are decoded together.
    *batch entry*    A record or one of its headers, as a unit of the work of decoding.
    *budget*         The decompressed bytes and batch entries that one request may decode.
    *marker*         The control batch that says whether a transaction was committed or aborted.
    *dead letter*    A record that could not be processed, written to another topic with its origin and the reason.
    *misplaced*      Of a key: stored in a partition other than the one that its hash selects.

From `formats` this package borrows column; from `backend`, log; and from `storage`, journal and frame.
"""
