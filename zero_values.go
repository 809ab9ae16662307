package marshal

// The types that hold a connection or a claim have no useful zero value. Their methods panic with these
// texts instead of dereferencing nil.
const (
	zeroAdmin     = "marshal: this Admin is nil or a zero value; get one from KafkaCluster.Admin or Marshaler.Admin"
	zeroClaim     = "marshal: this Claim is nil or a literal; use NewTestClaim in a test, or get one from ClaimHooks, Consumer.Claims or Marshaler.Claim"
	zeroCluster   = "marshal: this KafkaCluster is nil or a zero value; get one from Dial"
	zeroConsumer  = "marshal: this Consumer is nil or a zero value; get one from Marshaler.NewConsumer, in a test with the broker of testutil.NewCluster"
	zeroMarshaler = "marshal: this Marshaler is nil or a zero value; get one from NewMarshaler, in a test with the broker of testutil.NewCluster"
	zeroReader    = "marshal: this Reader is nil or a zero value; get one from NewReader"
)

func (a *Admin) mustBeReal()        { must(a != nil && a.cluster != nil, zeroAdmin) }
func (c *Claim) mustBeReal()        { must(c != nil && c.claim != nil, zeroClaim) }
func (c *KafkaCluster) mustBeReal() { must(c != nil && c.client != nil, zeroCluster) }
func (c *Consumer) mustBeReal()     { must(c != nil && c.dispatcher != nil, zeroConsumer) }
func (m *Marshaler) mustBeReal()    { must(m != nil && m.group != nil, zeroMarshaler) }
func (r *Reader) mustBeReal()       { must(r != nil && r.source != nil, zeroReader) }

func must(ok bool, text string) {
	if !ok {
		panic(text)
	}
}
