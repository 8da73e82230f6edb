package holdfast.interop;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.util.Properties;
import org.apache.zookeeper.server.NIOServerCnxnFactory;
import org.apache.zookeeper.server.ZKDatabase;
import org.apache.zookeeper.server.ZooKeeperServer;

/**
 * Makes ZooKeeper's tests start a {@link ServerProcess} in place of a server in their own JVM.
 *
 * <p>The in-process server only supplies its settings. It never starts and has no port, so it
 * cannot answer a request. Tests that inspect it find an empty database.
 */
public final class ProcessFactory extends NIOServerCnxnFactory {
  private InetSocketAddress address;
  private ServerProcess server;

  @Override
  public void configure(InetSocketAddress address, int connections, int backlog, boolean secure) {
    this.address = address;
  }

  @Override
  public void start() {
    throw new UnsupportedOperationException("this test runs a quorum peer in its own JVM");
  }

  @Override
  public void startup(ZooKeeperServer settings, boolean startServer) throws IOException {
    Properties entries = new Properties();
    entries.put("clientPort", Integer.toString(address.getPort()));
    entries.put("dataDir", settings.getTxnLogFactory().getSnapDir().getAbsoluteFile().getParent());
    entries.put("tickTime", Integer.toString(settings.getTickTime()));
    entries.put("maxClientCnxns", "0");
    server = ServerProcess.start(entries);
    settings.setZKDatabase(new ZKDatabase(settings.getTxnLogFactory()));
    setZooKeeperServer(settings);
  }

  @Override
  public void shutdown() {
    if (server != null) {
      server.stop();
    }
  }

  @Override
  public InetSocketAddress getLocalAddress() {
    return address;
  }

  @Override
  public int getLocalPort() {
    return address.getPort();
  }
}
