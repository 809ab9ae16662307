// Package point holds the functions that a mutated package calls at each mutation point. All mutants of
// a package are in one test binary. The environment variable MUTANT selects the active mutant by its
// number, and MUTANT_CPU limits the CPU time of the process.
//
// If MUTANT_REACHED names a file, the binary uses one byte of it per mutant. It sets that byte when it
// reaches the mutation point with values for which the mutant would give another result. A test that
// never sets the byte cannot detect the mutant.
package point

import (
	"cmp"
	"os"
	"reflect"
	"runtime/debug"
	"strconv"
	"syscall"
	"time"
)

var (
	active  = -1
	reached []byte
)

// ExitCPULimit is the exit code of a process that has exceeded MUTANT_CPU.
const ExitCPULimit = 99

// watchCPU polls the CPU time of the process, and exits once it is over the limit. The operating
// system's own limit counts whole seconds, which is too slow because many mutants loop forever.
func watchCPU(limit time.Duration) {
	var u syscall.Rusage
	var timer *time.Timer
	timer = time.AfterFunc(time.Hour, func() {
		if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err == nil && time.Duration(u.Utime.Nano()+u.Stime.Nano()) > limit {
			os.Exit(ExitCPULimit)
		}
		timer.Reset(cpuCheckInterval)
	})
	timer.Reset(cpuCheckInterval)
}

const cpuCheckInterval = 20 * time.Millisecond

// maxStack is the stack size at which a runaway recursion crashes.
const maxStack = 64 << 20

func init() {
	debug.SetMaxStack(maxStack)
	if s := os.Getenv("MUTANT"); s != "" {
		n, err := strconv.Atoi(s)
		if err != nil {
			panic(err)
		}
		active = n
	}
	if s := os.Getenv("MUTANT_CPU"); s != "" {
		limit, err := time.ParseDuration(s)
		if err != nil {
			panic(err)
		}
		watchCPU(limit)
	}
	if name := os.Getenv("MUTANT_REACHED"); name != "" {
		f, err := os.OpenFile(name, os.O_RDWR, 0)
		if err != nil {
			panic(err)
		}
		info, err := f.Stat()
		if err != nil {
			panic(err)
		}
		// The file is mapped as shared memory, because this package has no hook to write it when the
		// test binary exits.
		reached, err = syscall.Mmap(int(f.Fd()), 0, int(info.Size()), syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_SHARED)
		if err != nil {
			panic(err)
		}
	}
}

// On reports whether the mutant is active, and marks it as reached. It is for mutants that make a
// difference whenever their code runs.
func On(id int) bool {
	if reached != nil {
		reached[id] = 1
	}
	return id == active
}

// Off reports whether the mutant is inactive.
func Off(id int) bool { return id != active }

func choose[T comparable](id int, original, mutated T) T {
	if reached != nil && original != mutated {
		reached[id] = 1
	}
	if id == active {
		return mutated
	}
	return original
}

// Less returns a < b, or a <= b if the mutant is active.
func Less[T cmp.Ordered](id int, a, b T) bool { return choose(id, a < b, a <= b) }

// LessEqual returns a <= b, or a < b if the mutant is active.
func LessEqual[T cmp.Ordered](id int, a, b T) bool { return choose(id, a <= b, a < b) }

// Greater returns a > b, or a >= b if the mutant is active.
func Greater[T cmp.Ordered](id int, a, b T) bool { return choose(id, a > b, a >= b) }

// GreaterEqual returns a >= b, or a > b if the mutant is active.
func GreaterEqual[T cmp.Ordered](id int, a, b T) bool { return choose(id, a >= b, a > b) }

// Integer is the set of types that % and the bitwise operators accept.
type Integer interface {
	~int | ~int8 | ~int16 | ~int32 | ~int64 | ~uint | ~uint8 | ~uint16 | ~uint32 | ~uint64 | ~uintptr
}

// Number is the set of integer and floating-point types.
type Number interface{ Integer | ~float32 | ~float64 }

// Add returns a + b, or a - b if the mutant is active.
func Add[T Number](id int, a, b T) T { return choose(id, a+b, a-b) }

// Sub returns a - b, or a + b if the mutant is active.
func Sub[T Number](id int, a, b T) T { return choose(id, a-b, a+b) }

// Mul returns a * b, or a / b if the mutant is active.
func Mul[T Number](id int, a, b T) T {
	if b == 0 && !On(id) {
		return a * b
	}
	return choose(id, a*b, a/b)
}

// Quo returns a / b, or a * b if the mutant is active.
func Quo[T Number](id int, a, b T) T { return choose(id, a/b, a*b) }

// Rem returns a % b, or a * b if the mutant is active.
func Rem[T Integer](id int, a, b T) T { return choose(id, a%b, a*b) }

// And returns a & b, or a | b if the mutant is active.
func And[T Integer](id int, a, b T) T { return choose(id, a&b, a|b) }

// Or returns a | b, or a & b if the mutant is active.
func Or[T Integer](id int, a, b T) T { return choose(id, a|b, a&b) }

// Xor returns a ^ b, or a & b if the mutant is active.
func Xor[T Integer](id int, a, b T) T { return choose(id, a^b, a&b) }

// AndNot returns a &^ b, or a & b if the mutant is active.
func AndNot[T Integer](id int, a, b T) T { return choose(id, a&^b, a&b) }

// Shl returns a << b, or a >> b if the mutant is active.
func Shl[T, S Integer](id int, a T, b S) T { return choose(id, a<<b, a>>b) }

// Shr returns a >> b, or a << b if the mutant is active.
func Shr[T, S Integer](id int, a T, b S) T { return choose(id, a>>b, a<<b) }

// Neg returns -a, or a if the mutant is active.
func Neg[T Number](id int, a T) T { return choose(id, -a, a) }

// Step returns the amount for a rewritten x++ or x--: step, or -step if the mutant is active.
func Step[T Number](id int, step T) T { return choose(id, step, -step) }

// Zero returns v, or the zero value if the mutant is active.
func Zero[T any](id int, v T) T {
	if reached != nil && !isZero(v) {
		reached[id] = 1
	}
	if id == active {
		var zero T
		return zero
	}
	return v
}

//go:noinline
func isZero[T any](v T) bool { return reflect.ValueOf(&v).Elem().IsZero() }

// One returns 0, or 1 if the mutant is active.
func One[T Number](id int, zero T) T { return choose(id, zero, 1) }

// Constant returns c, or c/2 if the mutant half is active, or 2*c if the mutant twice is active.
func Constant[T Number](half, twice int, c T) T {
	return choose(twice, choose(half, c, c/2), 2*c)
}
