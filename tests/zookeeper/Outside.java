package org.apache.zookeeper.test;

import java.io.*;
import java.net.*;
import java.nio.file.*;
import java.util.*;
import java.util.concurrent.*;
import org.apache.zookeeper.*;
import org.apache.zookeeper.server.*;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.launcher.*;
import org.junit.platform.launcher.core.*;

/** Replaces the server inside ZooKeeper's tests by a relay to one from the shim. A stop closes the relay. */
public class Outside extends NIOServerCnxnFactory {
    static final int PORT = 26100;
    static Process server;
    static File test;
    static boolean needsNewRoot;
    final List<Closeable> open = new CopyOnWriteArrayList<>();
    InetSocketAddress address;

    /** Runs test classes, and prints a line for each test. */
    public static void main(String[] classes) {
        var request = LauncherDiscoveryRequestBuilder.request();
        for (String name : classes) {
            request.selectors(DiscoverySelectors.selectClass("org.apache.zookeeper." + name));
        }
        PrintStream out = System.out;
        LauncherFactory.create().execute(request.build(), new TestExecutionListener() {
            @Override public void executionStarted(TestIdentifier id) {
                needsNewRoot = id.getUniqueId().contains("Sequential"); // its counter must be 0
            }

            @Override public void executionFinished(TestIdentifier id, TestExecutionResult result) {
                String error = result.getThrowable().map(Object::toString).orElse("");
                if (id.isTest()) out.printf("%nRESULT\t%s\t%s%n", id.getUniqueId(), error);
            }
        });
        out.println("FINISHED");
        System.exit(0);
    }

    @Override public void configure(InetSocketAddress address, int connections, int backlog, boolean secure) {
        this.address = address;
    }

    @Override
    public void startup(ZooKeeperServer unused, boolean start) throws IOException, InterruptedException {
        File data = unused.getTxnLogFactory().getSnapDir();
        if (!data.equals(test) && !emptied()) restart();
        test = data;
        ServerSocket listener = new ServerSocket(address.getPort(), 500, InetAddress.getLoopbackAddress());
        open.add(listener);
        spawn(() -> {
            while (true) {
                Socket client = listener.accept(), member = new Socket("127.0.0.1", PORT);
                relay(client, member);
                relay(member, client);
            }
        });
    }

    @Override public void shutdown() {
        for (Closeable each : open) new FutureTask<>(() -> { each.close(); return null; }).run();
    }

    void relay(Socket from, Socket to) throws IOException {
        open.add(from);
        from.setTcpNoDelay(true);
        spawn(() -> {
            try {
                return from.getInputStream().transferTo(to.getOutputStream());
            } finally {
                to.shutdownOutput();
            }
        });
    }

    static void spawn(Callable<Object> work) {
        new Thread(new FutureTask<>(work)).start();
    }

    /** Deletes the nodes of the last test. That is faster than a restart, but ACLs may forbid it. */
    static boolean emptied() {
        if (needsNewRoot || server == null || !server.isAlive()) return false;
        try (ZooKeeper client = new ZooKeeper("127.0.0.1:" + PORT, 30000, event -> {})) {
            for (String name : client.getChildren("/", false)) {
                if (!name.equals("zookeeper")) ZKUtil.deleteRecursive(client, "/" + name);
            }
            return client.getChildren("/", false).size() == 1;
        } catch (Exception refused) {
            return false;
        }
    }

    static void restart() throws IOException, InterruptedException {
        if (server != null) server.destroyForcibly().waitFor();
        Path data = Files.createTempDirectory("member");
        Files.writeString(data.resolve("myid"), "1");
        Path config = Files.writeString(data.resolve("zoo.cfg"), String.format(
            "tickTime=3000%ndataDir=%s%nclientPort=%d%nmaxClientCnxns=0%n4lw.commands.whitelist=*%n"
                + "server.1=127.0.0.1:%d:%d%n", data, PORT, PORT + 1, PORT + 2));
        server = new ProcessBuilder(System.getProperty("shim"), config.toString()).inheritIO().start();
        for (int tries = 0; tries < 300 && server.isAlive(); tries++) {
            if (ClientBase.waitForServerUp("127.0.0.1:" + PORT, 200)) return;
        }
        throw new IOException("the server did not start");
    }
}

/** The tests look for their server in JMX. Here there is nothing to find. */
class JMXEnv {
    static void setUp() {}
    static void tearDown() {}
    static void ensureAll(String... names) {}
    static void ensureOnly(String... names) {}
    static Set<javax.management.ObjectName> ensureParent(String... names) { return new HashSet<>(); }
    static javax.management.MBeanServerConnection conn() { return null; }
}
