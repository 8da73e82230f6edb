package holdfast.interop;

import java.io.PrintStream;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import org.junit.platform.engine.DiscoverySelector;
import org.junit.platform.engine.FilterResult;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.TestSource;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.PostDiscoveryFilter;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;

/**
 * Runs one JUnit class and prints a result line per test, in the format of {@code go test -v}.
 *
 * <p>Usage: {@code TestRunner CLASS [EXCLUDED_TEST...]}. A test is named {@code Class/method}, and
 * an invocation of a parameterized test {@code Class/method#number}. The system property {@code
 * interop.attempts} allows a failed test to run again; the summary names each test that needed it.
 */
public final class TestRunner implements TestExecutionListener {
  private static final int ATTEMPTS = Integer.getInteger("interop.attempts", 1);

  /** Some tests replace {@code System.out}. */
  private static final PrintStream OUTPUT = System.out;

  private final String className;
  private final int attempt;
  private final List<DiscoverySelector> failed = new ArrayList<>();

  private TestRunner(String className, int attempt) {
    this.className = className;
    this.attempt = attempt;
  }

  static void main(String[] arguments) {
    String className = arguments[0].substring(arguments[0].lastIndexOf('.') + 1);
    Set<String> excluded = Set.copyOf(List.of(arguments).subList(1, arguments.length));
    List<DiscoverySelector> pending = List.of(DiscoverySelectors.selectClass(arguments[0]));
    for (int attempt = 1; attempt <= ATTEMPTS && !pending.isEmpty(); attempt++) {
      pending = new TestRunner(className, attempt).run(pending, excluded);
    }
    // Some tests leave threads behind that would keep the JVM alive.
    Runtime.getRuntime().halt(pending.isEmpty() ? 0 : 1);
  }

  /** Returns the tests that failed. */
  private List<DiscoverySelector> run(List<DiscoverySelector> tests, Set<String> excluded) {
    PostDiscoveryFilter filter =
        test -> FilterResult.includedIf(!excluded.contains(name(test.getSource().orElse(null))));
    LauncherDiscoveryRequestBuilder request =
        LauncherDiscoveryRequestBuilder.request()
            .selectors(tests)
            .filters(filter)
            .configurationParameter("junit.jupiter.execution.timeout.default", "5m");
    LauncherFactory.create().execute(request.build(), this);
    return failed;
  }

  @Override
  public void executionSkipped(TestIdentifier test, String reason) {
    report("--- SKIP: " + name(test));
  }

  @Override
  public void executionFinished(TestIdentifier test, TestExecutionResult result) {
    result.getThrowable().ifPresent(Throwable::printStackTrace);
    switch (result.getStatus()) {
      case SUCCESSFUL -> {
        if (test.isTest()) {
          report("--- PASS: " + name(test));
          if (attempt > 1) {
            report("result: " + name(test) + " passed on attempt " + attempt);
          }
        }
      }
      case ABORTED -> report("--- SKIP: " + name(test));
      case FAILED -> {
        failed.add(DiscoverySelectors.selectUniqueId(test.getUniqueId()));
        report((attempt == ATTEMPTS ? "--- FAIL: " : "--- RETRY: ") + name(test));
      }
    }
  }

  private String name(TestIdentifier test) {
    String last = test.getUniqueIdObject().getLastSegment().getValue();
    return name(test.getSource().orElse(null)) + (last.startsWith("#") ? last : "");
  }

  private String name(TestSource source) {
    return source instanceof MethodSource method
        ? className + "/" + method.getMethodName()
        : className;
  }

  /** Starts a new line first, because the tests and the server write to the same log. */
  private static void report(String line) {
    OUTPUT.print("\n" + line + "\n");
  }
}
