package lanyinglog;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertTrue;

import java.io.File;
import java.nio.file.Files;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import okhttp3.OkHttpClient;
import org.junit.Test;

/** Receipts and sign-outs of a phone that goes offline, is restarted and changes hands. */
public class DeviceTest extends Fixture {
    private static final String REGISTER = "PUT /v1/push/devices Bearer ";
    private static final String SIGN_OUT = "DELETE /v1/push/devices?device=d Device ";
    private static final String REPORT = "POST /v1/push/receipts ";

    private final ScriptedNode node = closing(new ScriptedNode());
    private final BlockingQueue<String> served = new LinkedBlockingQueue<>();
    private volatile String user = "anna";
    private volatile boolean isOnline = true;
    private volatile boolean hasPusher = true;

    private Client start(ScriptedNode at) {
        at.script = this::serve;
        return closing(at.builder().token(() -> user).directory(folder.getRoot()).build());
    }

    private void serve(ScriptedNode.Asked asked) {
        String authorization = asked.header("Authorization");
        if (!isOnline) {
            asked.answer(403, "<h1>Sign in to this network</h1>");
        } else if (!hasPusher && authorization.startsWith("Device")) {
            asked.refuse(401, "bad_token");
        } else if (asked.body.contains("invalid")) {
            asked.refuse(400, "bad_request");
        } else {
            served.add(asked.line + " " + authorization);
            asked.answer(200, "{'device': 'd', 'secret': '" + user + ".s', 'applied': " + hasPusher + "}");
        }
    }

    private Client registered() throws Exception {
        Client client = start(node);
        assertEquals("d", client.push().register("xiaomi", "reg").get());
        assertServed(REGISTER + "anna");
        return client;
    }

    private void assertServed(String... expected) throws InterruptedException {
        for (String one : expected) {
            assertEquals(one, served.take());
        }
    }

    @Test
    public void theNextClientSendsWhatWasSavedOfflineWithoutAToken() throws Exception {
        Client first = registered();
        node.script = asked -> asked.answer(403, "offline");
        assertFalse(first.push().report("1", "opened").get());
        assertFalse(first.push().signOut().get());
        first.close();
        user = "";
        start(closing(new ScriptedNode()));
        assertServed(REPORT + "Device anna.s", SIGN_OUT + "anna.s");
        until(() -> new File(folder.getRoot(), "lanyinglog").list().length == 0);
    }

    @Test
    public void aQueuedSignOutPrecedesTheNextRegistrationAndHasItsOwnSecret() throws Exception {
        Push push = registered().push();
        isOnline = false;
        assertFalse(push.signOut().get());
        user = "ben";
        isOnline = true;
        push.register("xiaomi", "reg").get();
        assertTrue(push.report("1", "opened").get());
        assertServed(SIGN_OUT + "anna.s", REGISTER + "ben", REPORT + "Device ben.s");
    }

    @Test
    public void aSignOutRemovesEachDeviceOfThisPhoneOnce() throws Exception {
        Push push = start(node).push();
        for (String device : Arrays.asList("a", "b", "a", "d")) {
            node.script = asked -> asked.answer(200, "{'device': '" + device + "', 'secret': 's'}");
            push.register("xiaomi", device).get();
        }
        node.script = this::serve;
        assertTrue(push.signOut().get());
        assertServed(SIGN_OUT.replace("=d", "=b") + "s", SIGN_OUT.replace("=d", "=a") + "s", SIGN_OUT + "s");
    }

    @Test
    public void aTokenRemovesADeviceWhoseSecretIsOutdatedAndOnlyTheSecretConfirmsIt() throws Exception {
        for (boolean isGone : new boolean[] {true, false}) {
            user = "anna";
            Push push = registered().push();
            node.script = node.requests::add;
            user = "ben";
            CompletableFuture<Boolean> signedOut = push.signOut();
            node.next().refuse(403, "forbidden");
            assertEquals("Bearer anna", node.next().answer(200, "{'applied': true}").header("Authorization"));
            node.next().refuse(isGone ? 401 : 403, isGone ? "bad_token" : "forbidden");
            if (isGone) {
                assertTrue(signedOut.get());
            } else {
                assertFails("forbidden", true, signedOut);
            }
        }
    }

    @Test
    public void noInterceptorReplacesTheSecret() throws Exception {
        OkHttpClient own = new OkHttpClient.Builder().addNetworkInterceptor(
            chain -> chain.proceed(chain.request().newBuilder().header("Authorization", "Bearer app").build())).build();
        node.script = this::serve;
        Push push = closing(node.builder().httpClient(own).build()).push();
        push.register("xiaomi", "reg").get();
        push.signOut();
        assertServed(REGISTER + "app", SIGN_OUT + "anna.s");
    }

    @Test
    public void aClientWithoutADirectoryDoesNotClaimToHaveSignedOut() {
        assertFails("store", true, closing(node.builder().build()).push().signOut());
    }

    @Test
    public void aSignOutDoesNotWaitForARegistrationThatHangs() throws Exception {
        Push push = start(node).push();
        node.script = node.requests::add;
        CompletableFuture<String> registered = push.register("xiaomi", "reg");
        node.next();
        assertFalse(push.signOut().get());
        assertFalse(registered.isDone());
    }

    @Test
    public void anInboxNeverGetsThePreviousUsersToken() throws Exception {
        Push push = start(node).push();
        push.countUnread().get();
        user = "ben";
        push.inbox(entry -> { });
        assertServed("GET /v1/push/inbox/unread Bearer anna", "GET /v1/push/inbox Bearer ben");
    }

    @Test
    public void aSignOutUndoesARegistrationInFlight() throws Exception {
        Push push = start(node).push();
        node.script = node.requests::add;
        push.register("xiaomi", "reg");
        ScriptedNode.Asked held = node.next();
        node.script = this::serve;
        CompletableFuture<Boolean> signedOut = push.signOut();
        until(() -> !new Records(folder.getRoot()).names(".*sign-out").isEmpty());
        serve(held);
        assertTrue(signedOut.get());
        assertEquals(Arrays.asList(REGISTER + "anna", SIGN_OUT + "anna.s"), new ArrayList<>(served));
    }

    @Test
    public void nothingIsDroppedBecauseNoPusherHasStoredTheSecretYet() throws Exception {
        hasPusher = false;
        Client client = registered();
        assertTrue(client.push().report("1", "opened").get());
        assertFalse(client.push().signOut().get());
        hasPusher = true;
        client.resume();
        assertServed(REPORT + "Bearer anna", SIGN_OUT + "anna.s");
    }

    @Test
    public void aReceiptNeverGetsTheNextUsersToken() throws Exception {
        Push push = start(node).push();
        isOnline = false;
        assertFalse(push.report("1", "opened").get());
        push.signOut().get();
        user = "ben";
        isOnline = true;
        push.register("xiaomi", "reg").get();
        assertFalse(served.contains(REPORT + "Bearer ben"));
    }

    @Test
    public void aRefusedOrDamagedReceiptHoldsUpNoOther() throws Exception {
        Push push = registered().push();
        Files.write(folder.getRoot().toPath().resolve("lanyinglog/000000000000-0.receipt"), new byte[] {'{', 0});
        assertFails("bad_request", true, push.report("1", "invalid"));
        assertTrue(push.report("1", "opened").get());
    }

    @Test
    public void theQueueHasALimitThatSparesSignOuts() throws Exception {
        Push push = registered().push();
        isOnline = false;
        for (int i = 0; i < 1_000; i++) {
            File saved = new File(folder.getRoot(), "lanyinglog/000000000000-" + i + ".receipt");
            Files.write(saved.toPath(), Collections.singleton("{\"receipt\": {}, \"secret\": \"anna.s\"}"));
        }
        assertFails("busy", true, push.report("1", "opened"));
        assertFalse(push.signOut().get());
    }

    @Test
    public void aDirectoryThatCannotBeWrittenIsReported() throws Exception {
        Client client = closing(node.builder().directory(folder.newFile()).build());
        assertFails("store", true, client.push().report("1", "opened"));
    }
}
