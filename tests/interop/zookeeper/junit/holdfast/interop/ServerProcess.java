package holdfast.interop;

import java.io.IOException;
import java.net.InetAddress;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.locks.LockSupport;
import java.util.regex.Pattern;
import javax.security.auth.login.AppConfigurationEntry;
import javax.security.auth.login.Configuration;

/** The server under test: the program {@code zookeeper} on the PATH, in a separate process. */
public final class ServerProcess {
  private static final Duration START_TIMEOUT = Duration.ofMinutes(1);
  private static final Duration PROBE_TIMEOUT = Duration.ofSeconds(1);
  private static final Duration PROBE_INTERVAL = Duration.ofMillis(20);

  private static final String JAAS_FILE = "java.security.auth.login.config";

  /** The system properties through which tests configure a server in their own JVM. */
  private static final Pattern FORWARDED =
      Pattern.compile(
          "zookeeper\\.(?!serverCnxnFactory).*|znode\\..*|jute\\.maxbuffer|readonlymode\\.enabled"
              + "|java\\.security\\.auth\\.login\\.config|org\\.slf4j\\..*");

  private final Process process;
  private final int port;

  private ServerProcess(Process process, int port) {
    this.process = process;
    this.port = port;
  }

  /**
   * Starts a server with the given entries of {@code zoo.cfg}. Waits until a standalone server
   * serves requests. A member of a cluster needs its peers for that, so only its port is awaited.
   */
  public static ServerProcess start(Properties entries) throws IOException {
    List<String> lines = new ArrayList<>(List.of("4lw.commands.whitelist=*"));
    entries.forEach((name, value) -> lines.add(name + "=" + value));
    Path directory = Files.createDirectories(Path.of(entries.getProperty("dataDir")));
    Path file = Files.write(directory.resolve("zoo.cfg"), lines);

    List<String> command = new ArrayList<>(List.of("zookeeper"));
    for (String name : System.getProperties().stringPropertyNames()) {
      if (FORWARDED.matcher(name).matches()) {
        command.add("-D" + name + "=" + System.getProperty(name));
      }
    }
    List<String> jaas = System.getProperty(JAAS_FILE) == null ? jaasLines() : List.of();
    if (!jaas.isEmpty()) {
      command.add("-D" + JAAS_FILE + "=" + Files.write(directory.resolve("jaas.conf"), jaas));
    }
    command.add(file.toString());

    int port = Integer.parseInt(entries.getProperty("clientPort"));
    ServerProcess server = new ServerProcess(new ProcessBuilder(command).inheritIO().start(), port);
    boolean isMember = lines.stream().anyMatch(line -> line.startsWith("server."));
    server.awaitStatus(isMember ? "" : "Zookeeper version");
    return server;
  }

  /** Sends SIGTERM and waits for the exit. */
  public void stop() {
    process.destroy();
    process.onExit().join();
  }

  /** Sends SIGKILL and waits for the exit. */
  public void kill() {
    process.destroyForcibly().onExit().join();
  }

  /** Returns the server's section of a JAAS configuration that a test has set up in memory. */
  private static List<String> jaasLines() {
    String section = System.getProperty("zookeeper.sasl.serverconfig", "Server");
    AppConfigurationEntry[] modules =
        Configuration.getConfiguration().getAppConfigurationEntry(section);
    List<String> lines = new ArrayList<>();
    if (modules != null) {
      lines.add(section + " { " + modules[0].getLoginModuleName() + " required");
      modules[0].getOptions().forEach((name, value) -> lines.add(name + "=\"" + value + "\""));
      lines.add("; };");
    }
    return lines;
  }

  private void awaitStatus(String prefix) throws IOException {
    Instant deadline = Instant.now().plus(START_TIMEOUT);
    while (!statusStartsWith(prefix)) {
      if (!process.isAlive() || Instant.now().isAfter(deadline)) {
        kill();
        throw new IOException("the server on port " + port + " did not start");
      }
      LockSupport.parkNanos(PROBE_INTERVAL.toNanos());
    }
  }

  private boolean statusStartsWith(String prefix) {
    try (Socket socket = new Socket(InetAddress.getLoopbackAddress(), port)) {
      socket.setSoTimeout((int) PROBE_TIMEOUT.toMillis());
      socket.getOutputStream().write("srvr".getBytes(StandardCharsets.US_ASCII));
      byte[] status = socket.getInputStream().readAllBytes();
      return new String(status, StandardCharsets.US_ASCII).startsWith(prefix);
    } catch (IOException _) {
      return false;
    }
  }
}
