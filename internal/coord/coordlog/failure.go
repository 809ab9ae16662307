package coordlog

// Failure marks an error that comes from trouble in reading or writing the coordination topic. Without that
// mark, a caller whose time has run out may only have interrupted a request to a healthy broker.
type Failure struct{ Err error }

func (f Failure) Error() string { return f.Err.Error() }
func (f Failure) Unwrap() error { return f.Err }
