// Package wire encodes and decodes the message values of the coordination topic. A value is a zero
// byte, the wire version, and a protobuf message as described in record.proto.
//
// The codec works directly on [lease.Record], without generated types. Every member decodes every
// heartbeat of its group, so decoding determines how fast the coordination topic is replayed.
package wire
