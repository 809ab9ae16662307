//go:build !linux

package krb5conf

import (
	"errors"
	"os"
)

func memoryFile(string) (*os.File, string, error) { return nil, "", errors.ErrUnsupported }
