//go:build tools

package main

// Mutants are built in this module, so it needs the dependencies of the packages it mutates.
import _ "github.com/kafka-marshal/marshal/internal/kafka/records"
