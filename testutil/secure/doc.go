// Package secure is Marshal's test suite for TLS, SASL and ACLs. [Run] runs the suite against real
// brokers, or against the embedded broker that [Embedded] starts.
package secure
