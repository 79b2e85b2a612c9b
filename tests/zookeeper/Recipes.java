import java.net.InetSocketAddress;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.Callable;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.cache.CuratorCache;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.state.ConnectionState;
import org.apache.curator.retry.RetryForever;
import org.apache.zookeeper.ZooKeeper;
import org.apache.zookeeper.client.HostProvider;

/** Curator's recipes for `apps`. Each input line names a step. A failure ends the program. */
public class Recipes {
    static final int CLIENTS = 6;
    static final String COUNTER = "/data/counter";
    static final List<Client> clients = new ArrayList<>();
    static final AtomicInteger holders = new AtomicInteger();
    static final AtomicInteger increments = new AtomicInteger();
    static final AtomicInteger disconnections = new AtomicInteger();
    static volatile boolean isWorking;
    static Client elected;

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            require(false, error.toString());
        });
        for (int i = 0; i < CLIENTS; i++) clients.add(new Client(arguments[0], i));
        clients.get(0).curator.create().creatingParentsIfNeeded().forPath(COUNTER, "0".getBytes());
        for (Scanner input = new Scanner(System.in); input.hasNextLine(); ) {
            String step = input.nextLine();
            Recipes.class.getDeclaredMethod(step).invoke(null);
            System.out.println("passed " + step);
        }
        System.exit(0);
    }

    static void begin() throws Exception {
        elected = leader();
        isWorking = true;
        for (Client client : clients) (client.worker = new Thread(client::work)).start();
        progress();
    }

    static void progress() throws Exception {
        for (Client client : clients) {
            int before = client.turns.get();
            await("every client gets the lock", () -> client.turns.get() > before + 1);
        }
    }

    static void lock() throws Exception {
        isWorking = false;
        for (Client client : clients) client.worker.join();
        require(disconnections.get() > 0, "some client was connected to the leader");
        for (Client client : clients) await("no increment is lost", () -> client.read() == increments.get());
    }

    static void election() throws Exception {
        Client current = leader();
        require(current == elected, "the elected client stays, because its session has survived");
        current.latch.close();
        current.enter();
        require(leader() != current, "another client is elected");
    }

    static void cache() throws Exception {
        String expected = increments.toString();
        for (Client client : clients) {
            await("the cache is current", () -> client.cache.get(COUNTER)
                .filter(n -> new String(n.getData()).equals(expected)).isPresent());
        }
        clients.get(0).curator.create().forPath("/data/new");
        for (Client client : clients) await("a node comes", () -> client.cache.get("/data/new").isPresent());
        clients.get(0).curator.delete().forPath("/data/new");
        for (Client client : clients) await("a node goes", () -> client.cache.get("/data/new").isEmpty());
    }

    static Client leader() throws Exception {
        await("one client leads", () -> clients.stream().filter(c -> c.latch.hasLeadership()).count() == 1);
        return clients.stream().filter(c -> c.latch.hasLeadership()).findAny().get();
    }

    static void await(String what, Callable<Boolean> condition) throws Exception {
        for (int tries = 0; !condition.call(); tries++) {
            require(tries < 1200, what);
            Thread.sleep(100);
        }
    }

    static void require(boolean holds, String what) {
        if (holds) return;
        System.out.println("FAILED: " + what);
        Runtime.getRuntime().halt(1);
    }

    static class Client {
        final CuratorFramework curator;
        final CuratorCache cache;
        final AtomicInteger turns = new AtomicInteger();
        LeaderLatch latch;
        Thread worker;

        Client(String endpoints, int number) throws Exception {
            List<String> members = new ArrayList<>(List.of(endpoints.split(",")));
            Collections.rotate(members, number);
            curator = CuratorFrameworkFactory.builder().connectString(endpoints).sessionTimeoutMs(40_000)
                .retryPolicy(new RetryForever(100))
                .zookeeperFactory((all, timeout, watcher, isReadOnly) ->
                    new ZooKeeper(all, timeout, watcher, isReadOnly, new InOrder(members)))
                .build();
            curator.getConnectionStateListenable().addListener((source, state) -> {
                require(state != ConnectionState.LOST, "no session is lost");
                if (state == ConnectionState.SUSPENDED) disconnections.incrementAndGet();
            });
            curator.start();
            cache = CuratorCache.build(curator, "/data");
            cache.start();
            enter();
        }

        void enter() throws Exception {
            latch = new LeaderLatch(curator, "/election");
            latch.start();
        }

        int read() throws Exception {
            return Integer.parseInt(new String(curator.getData().forPath(COUNTER)));
        }

        /** Increments the counter without a version check, so that only the lock protects it. */
        void work() {
            InterProcessMutex lock = new InterProcessMutex(curator, "/lock");
            try {
                while (isWorking) {
                    lock.acquire();
                    require(holders.incrementAndGet() == 1, "the lock has one holder");
                    int value = read();
                    require(value == increments.getAndIncrement(), "a holder reads its predecessor's write");
                    Thread.sleep(20);
                    curator.setData().forPath(COUNTER, String.valueOf(value + 1).getBytes());
                    turns.incrementAndGet();
                    holders.decrementAndGet();
                    lock.release();
                }
            } catch (Exception error) {
                throw new IllegalStateException(error);
            }
        }
    }

    /** Tries the members in the given order, so that each of them has clients. */
    record InOrder(List<String> members) implements HostProvider {
        public int size() {
            return members.size();
        }

        public InetSocketAddress next(long pause) {
            Collections.rotate(members, 1);
            String[] address = members.get(0).split(":");
            return new InetSocketAddress(address[0], Integer.parseInt(address[1]));
        }

        public void onConnected() {}

        public boolean updateServerList(Collection<InetSocketAddress> all, InetSocketAddress current) {
            return false;
        }
    }
}
