// Tests jetcd against the cluster in the environment variables; see ../../main.py.

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.ClientBuilder;
import io.etcd.jetcd.common.exception.ErrorCode;
import io.etcd.jetcd.common.exception.EtcdException;
import io.etcd.jetcd.common.exception.EtcdExceptionFactory;
import java.io.File;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.logging.Level;
import java.util.logging.Logger;

final class Suite {
    /** Time limit of every wait. */
    static final long TIMEOUT_SECONDS = 60;
    static final String CA = System.getenv("KVD_CA");
    static final List<String> ENDPOINTS = new ArrayList<>();

    private static final List<Client> clients = new ArrayList<>();

    interface Test {
        void run(Client client) throws Exception;
    }

    static ClientBuilder builder(List<String> endpoints) throws Exception {
        ClientBuilder builder =
                Client.builder()
                        .endpoints(endpoints.toArray(new String[0]))
                        .connectTimeout(Duration.ofSeconds(TIMEOUT_SECONDS));
        if (CA != null) {
            File certificate = new File(System.getenv("KVD_CERT"));
            File key = new File(System.getenv("KVD_KEY"));
            // A name in the certificates of all members, because there may be several endpoints.
            builder.authority("localhost");
            builder.sslContext(tls -> tls.trustManager(new File(CA)).keyManager(certificate, key));
        }
        return builder;
    }

    static Client open(ClientBuilder builder) {
        Client client = builder.build();
        clients.add(client);
        return client;
    }

    static Client connect() throws Exception {
        return open(builder(ENDPOINTS));
    }

    static Client login(String user, String password) throws Exception {
        return open(builder(ENDPOINTS).user(bytes(user)).password(bytes(password)));
    }

    static ByteSequence bytes(String text) {
        return ByteSequence.from(text, StandardCharsets.UTF_8);
    }

    /** Waits for a result, for a limited time. */
    static <T> T withTimeout(CompletableFuture<T> future) throws Exception {
        return future.get(TIMEOUT_SECONDS, TimeUnit.SECONDS);
    }

    static void check(boolean holds, String what) {
        if (!holds) {
            throw new AssertionError(what);
        }
    }

    static void equal(Object left, Object right) {
        check(Objects.equals(left, right), left + " is not " + right);
    }

    /** Checks that the server refuses a request, by code and message of the library's error. */
    static void refused(
            ErrorCode code, String message, Callable<? extends CompletableFuture<?>> request)
            throws Exception {
        ExecutionException failure = failure(request);
        EtcdException error = EtcdExceptionFactory.toEtcdException(failure.getCause());
        check(error.getErrorCode() == code, error.getErrorCode() + ": " + error.getMessage());
        check(reasons(failure).contains(message), reasons(failure));
    }

    /** Returns the error of a request that must fail. */
    static ExecutionException failure(Callable<? extends CompletableFuture<?>> request)
            throws Exception {
        try {
            withTimeout(request.call());
        } catch (ExecutionException failure) {
            return failure;
        }
        throw new AssertionError("this must be refused");
    }

    /** Returns the messages of an error and its causes. */
    private static String reasons(Throwable error) {
        StringBuilder text = new StringBuilder();
        for (Throwable cause = error; cause != null; cause = cause.getCause()) {
            text.append(cause).append("; ");
        }
        return text.toString();
    }

    private static boolean passes(String name, Test test) {
        long began = System.nanoTime();
        try {
            test.run(connect());
            long took = TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - began);
            System.out.println("ok " + name + " (" + took + " ms)");
            return true;
        } catch (Throwable failure) {
            failure.printStackTrace();
            System.out.println("FAIL " + name + ": " + failure);
            return false;
        } finally {
            clients.forEach(Client::close);
            clients.clear();
        }
    }

    public static void main(String[] args) {
        Logger.getLogger("").setLevel(Level.SEVERE);
        for (String host : System.getenv("KVD_ENDPOINTS").split(",")) {
            ENDPOINTS.add((CA == null ? "http://" : "https://") + host);
        }
        Map<String, Test> tests = new LinkedHashMap<>();
        Data.tests(tests);
        Concurrency.tests(tests);
        Admin.tests(tests);
        long passed = 0;
        for (Map.Entry<String, Test> test : tests.entrySet()) {
            passed += passes(test.getKey(), test.getValue()) ? 1 : 0;
        }
        System.out.println("passed " + passed + " of " + tests.size());
        // Exit without waiting for the library's threads.
        System.exit(passed == tests.size() ? 0 : 1);
    }

    private Suite() {}
}
