import java.io.File;
import java.io.FileNotFoundException;
import java.io.PrintStream;
import org.junit.runner.Description;
import org.junit.runner.JUnitCore;
import org.junit.runner.Request;
import org.junit.runner.notification.Failure;
import org.junit.runner.notification.RunListener;

/** RunTests LOGS CLASS[#METHOD]...: prints a line for each test, and keeps the log of each failed one in LOGS. */
public class RunTests extends RunListener {
  private final PrintStream out = System.out;
  private final File logs;
  private PrintStream log;
  private String outcome;

  RunTests(File logs) {
    this.logs = logs;
  }

  public static void main(String[] arguments) throws ClassNotFoundException {
    JUnitCore junit = new JUnitCore();
    junit.addListener(new RunTests(new File(arguments[0])));
    for (int i = 1; i < arguments.length; i++) {
      String[] parts = arguments[i].split("#");
      Class<?> tests = Class.forName(parts[0]);
      junit.run(parts.length == 1 ? Request.aClass(tests) : Request.method(tests, parts[1]));
    }
    System.exit(0);  // Clients of failed tests leave threads behind.
  }

  private static String name(Description test) {
    return test.getClassName().replaceAll(".*\\.", "") + "#" + test.getMethodName();
  }

  @Override
  public void testStarted(Description test) throws FileNotFoundException {
    outcome = "passed";
    log = new PrintStream(new File(logs, name(test) + ".log"));
    System.setOut(log);
    System.setErr(log);
  }

  @Override
  public void testFailure(Failure failure) {
    outcome = "failed";
    if (failure.getDescription().isTest()) {
      log.println(failure.getTrace());
    } else {  // The class could not be set up, so no test finishes.
      out.println("failed " + name(failure.getDescription()) + "\n" + failure.getTrace());
    }
  }

  @Override
  public void testAssumptionFailure(Failure failure) {
    outcome = "skipped";
  }

  @Override
  public void testIgnored(Description test) {
    out.println("skipped " + name(test));
  }

  @Override
  public void testFinished(Description test) {
    log.close();
    if (!outcome.equals("failed")) {
      new File(logs, name(test) + ".log").delete();
    }
    out.println(outcome + " " + name(test));
  }
}
