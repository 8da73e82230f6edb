import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import org.apache.curator.RetryLoop;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.recipes.locks.StandardLockInternalsDriver;
import org.apache.curator.retry.RetryForever;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.ZooKeeper;

/**
 * The Curator clients of lock_contention.py, which describes the history that they append to.
 *
 * <p>Usage: LockClient HOSTS HISTORY TIMEOUT_MS NAME COUNT
 */
public final class LockClient {
  private static final int HOLD_MS = 20;
  private static final int SEQUENCE_DIGITS = 10;

  private final CuratorFramework client;
  private final Path history;

  private LockClient(String hosts, Path history, int timeoutMs) {
    this.client =
        CuratorFrameworkFactory.newClient(hosts, timeoutMs, timeoutMs, new RetryForever(100));
    this.history = history;
  }

  static void main(String[] arguments) {
    for (int index = 0; index < Integer.parseInt(arguments[4]); index++) {
      var client =
          new LockClient(arguments[0], Path.of(arguments[1]), Integer.parseInt(arguments[2]));
      String name = arguments[3] + "." + index;
      new Thread(
              () -> {
                try {
                  client.contend(name);
                } catch (Exception error) {
                  error.printStackTrace();
                  System.exit(1);
                }
              })
          .start();
    }
  }

  private void contend(String name) throws Exception {
    client.start();
    for (int number = 0; ; number++) {
      String marker = name + "." + number;
      client
          .create()
          .idempotent()
          .creatingParentsIfNeeded()
          .withMode(CreateMode.EPHEMERAL)
          .forPath("/sessions/" + marker);
      boolean isAlive = confirmSession(marker);
      while (isAlive) {
        var lock = new SharedMutex(client);
        try {
          lock.acquire();
        } catch (KeeperException.SessionExpiredException | KeeperException.NoNodeException _) {
          isAlive = confirmSession(marker);
          continue;
        }
        record("acquired", marker, System.nanoTime(), lock.sequence());
        Thread.sleep(HOLD_MS);
        isAlive = confirmSession(marker);
        record("releasing", marker, System.nanoTime(), "0");
        lock.release();
      }
      record("lost", marker, System.nanoTime(), "0");
    }
  }

  /** Writes the marker, and returns whether the session that created it is still in use. */
  private boolean confirmSession(String marker) throws Exception {
    return RetryLoop.callWithRetry(
        client.getZookeeperClient(),
        () -> {
          ZooKeeper session = client.getZookeeperClient().getZooKeeper();
          long sent = System.nanoTime();
          try {
            long owner =
                session.setData("/sessions/" + marker, new byte[0], -1).getEphemeralOwner();
            if (owner != session.getSessionId()) {
              return false;
            }
          } catch (KeeperException.NoNodeException _) {
            return false;
          }
          record("alive", marker, sent, "0");
          return true;
        });
  }

  private void record(String kind, String marker, long timeNs, String sequence) throws IOException {
    String line = String.join(" ", kind, marker, Long.toString(timeNs), sequence) + "\n";
    Files.writeString(history, line, StandardOpenOption.APPEND);
  }

  private static String sequenceOf(String path) {
    return path.substring(path.length() - SEQUENCE_DIGITS);
  }

  /** Curator's mutex, with a sort order that also covers the names of kazoo's contenders. */
  private static final class SharedMutex extends InterProcessMutex {
    SharedMutex(CuratorFramework client) {
      super(
          client,
          "/lock",
          new StandardLockInternalsDriver() {
            @Override
            public String fixForSorting(String name, String lockName) {
              return sequenceOf(name);
            }
          });
    }

    String sequence() {
      return sequenceOf(getLockPath());
    }
  }
}
