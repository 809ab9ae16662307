package neterr

import (
	"net"
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestClassifiesUnixAndWinsockErrorCodes(t *testing.T) {
	type kinds struct{ inUse, refused, reset bool }
	for code, want := range map[syscall.Errno]kinds{
		syscall.EADDRINUSE:   {inUse: true},
		10048:                {inUse: true},
		syscall.ECONNREFUSED: {refused: true},
		10061:                {refused: true},
		syscall.ECONNRESET:   {reset: true},
		syscall.EPIPE:        {reset: true},
		10053:                {reset: true},
		10054:                {reset: true},
		syscall.ETIMEDOUT:    {},
		10060:                {}, // WSAETIMEDOUT
	} {
		err := &net.OpError{Op: "use", Net: "tcp", Err: os.NewSyscallError("call", code)}
		assert.Equal(t, want, kinds{InUse(err), Refused(err), Reset(err)}, "code %d", code)
	}
}

func TestClassifiesErrorsOfRealSockets(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	_, err = net.Listen("tcp", listener.Addr().String())
	assert.True(t, InUse(err), "a second listener: %v", err)

	client, err := net.Dial("tcp", listener.Addr().String())
	require.NoError(t, err)
	defer client.Close()
	_, err = net.Dial("tcp", client.LocalAddr().String()) // the port is taken, but not by a listener
	assert.True(t, Refused(err), "a port without a listener: %v", err)

	server, err := listener.Accept()
	require.NoError(t, err)
	require.NoError(t, server.(*net.TCPConn).SetLinger(0))
	require.NoError(t, server.Close())
	_, err = client.Read(make([]byte, 1))
	assert.True(t, Reset(err), "a dropped connection: %v", err)
}
