package testutil

// These types have no useful zero value, so their methods panic with a message that says how to get a valid one.

func (a *ActiveFault) mustBeReal() {
	if a == nil || a.f == nil {
		panic("testutil: this ActiveFault is nil or a zero value; get one from Faults.Add")
	}
}

func (a *Authority) mustBeReal() {
	if a == nil || a.signer.PrivateKey == nil {
		panic("testutil: this Authority is nil or a zero value; get one from NewAuthority or LoadAuthority")
	}
}

func (c *Cluster) mustBeReal() {
	if c == nil || c.k == nil {
		panic("testutil: this Cluster is nil or a zero value; get one from NewCluster or Start")
	}
}
