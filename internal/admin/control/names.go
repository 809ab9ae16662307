package control

import (
	"os"
	"os/user"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
)

// OperatorName returns user@host, as far as they are known.
func OperatorName() string {
	name := "unknown"
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	if host, err := os.Hostname(); err == nil {
		name += "@" + host
	}
	return name[:min(len(name), extension.MaxAuthor)]
}
