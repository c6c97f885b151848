package ottla.suite;

/** The test needs something that exists only in a broker inside its own JVM. */
public final class NeedsInternals extends Error {
    private static final long serialVersionUID = 1;

    public NeedsInternals(String what) {
        super(what);
        // A test may swallow the error, and fail later for a reason that looks like Ottla's.
        Current.test().needs(what);
    }
}
