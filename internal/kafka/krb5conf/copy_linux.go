package krb5conf

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// memoryFile returns a file that needs no writable directory and disappears with the process.
func memoryFile(text string) (*os.File, string, error) {
	fd, err := unix.MemfdCreate("krb5.conf", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, "", err
	}
	path := fmt.Sprintf("/proc/self/fd/%d", fd)
	f := os.NewFile(uintptr(fd), path)
	if _, err := f.WriteString(text); err != nil || !holds(path, text) { // /proc may not be mounted
		return nil, "", errors.Join(errors.ErrUnsupported, err, f.Close())
	}
	return f, path, nil
}
