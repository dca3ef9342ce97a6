package lanyinglog;

import static org.junit.Assert.assertArrayEquals;
import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertNull;
import static org.junit.Assert.assertTrue;

import java.io.File;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.Before;
import org.junit.Test;

/** Every call against a {@link RealCluster}, which has a pusher, and a second log for the topics {@code log1.>}. */
public class ClusterIT extends Fixture {
    private final String unique = UUID.randomUUID().toString().substring(0, 8);
    private final BlockingQueue<String> seen = new LinkedBlockingQueue<>();
    private Client shop;

    @Before
    public void connect() throws Exception {
        shop = closing(RealCluster.as("shop").build());
    }

    @Test
    public void usersWithAnyNameReachTheirOwnTopicsAndRows() throws Exception {
        for (String user : Arrays.asList("李娜", "a.b", "a+b@c")) {
            Client app = closing(RealCluster.as(user).build());
            String key = Names.topicToken(user) + "." + unique;
            String topic = "java.user." + key;
            Ack ack = app.publish(topic, "你好\n\u2028😀").get();
            until(() -> app.count(topic, 0).get() == 1);
            Page page = app.history(topic, 50).get();
            assertEquals("你好\n\u2028😀", page.messages().get(0).text());
            assertEquals(ack.timestamp(), page.messages().get(0).timestamp());
            app.publish(topic, user).get();
            app.subscribe(topic, page.next(), message -> seen.add(message.text()));
            assertEquals(user, seen.take());
            app.table("java.carts").put(key, "tea").get();
            assertEquals("tea", app.table("java.carts").get(key).get().text());
            assertFails("forbidden", true, app.publish("java.user.a.b", "not mine"));
        }
    }

    @Test
    public void publishesToTwoLogsKeepTheirOrderAndContent() throws Exception {
        List<String> topics = Arrays.asList("java." + unique, "log1.java." + unique);
        BlockingQueue<Message> messages = new LinkedBlockingQueue<>();
        shop.subscribe(topics, "new", messages::add).ready().get();
        shop.pause();
        List<CompletableFuture<Ack>> acks = new ArrayList<>();
        Map<String, String> headers = Collections.singletonMap("city", "上海");
        for (byte i = 0; i < 10; i++) {
            acks.add(shop.batch().add(topics.get(i / 5), new byte[] {-1, i}, "k", headers).commit());
        }
        acks.get(9).get();
        shop.resume();
        int[] next = {0, 5};
        for (int i = 0; i < 10; i++) {
            Message message = messages.take();
            int number = next[topics.indexOf(message.topic())]++;
            Ack ack = acks.get(number).get();
            assertArrayEquals(new byte[] {-1, (byte) number}, message.payload());
            assertEquals(ack.log() + ack.seq() + ack.timestamp(), message.log() + message.seq() + message.timestamp());
            assertEquals("k" + headers, message.key() + message.headers());
        }
        Page page = shop.history(topics.get(1), 3).get();
        assertTrue(page.hasMore());
        assertEquals(2, shop.history(topics.get(1), 3, page.before()).get().messages().size());
        long seq = shop.publishOnce("订单 1", topics.get(1), "once").get().seq();
        assertEquals(seq, shop.publishOnce("订单 1", topics.get(1), "once").get().seq());
        Batch late = shop.batch().requireNothingAfter(topics.get(1), page.next()).add(topics.get(1), "late");
        assertEquals(seq, ((Conflict) assertFails("conflict", true, late.commit())).seq());
    }

    @Test
    public void aSubscriptionGetsWhatItsClientPublishesAfterTheCall() throws Exception {
        for (int round = 0; round < 20; round++) {
            String topic = "java." + unique + "." + round;
            try (Subscription stream = shop.subscribe(topic, message -> seen.add(message.text()))) {
                shop.publish(topic, "first");
                stream.ready().get();
                shop.publish(topic, "second");
                assertEquals("first second", seen.take() + " " + seen.take());
            }
        }
    }

    @Test
    public void aDeletionHidesItsMessageAndAWrongOneFailsAlone() throws Exception {
        String topic = "log1.java." + unique;
        long rude = shop.publish(topic, "rude").get().seq();
        long typo = shop.publish(topic, "helo").get().seq();
        shop.subscribe("$sys.deleted." + topic, message -> seen.add(message.text()));
        CompletableFuture<Ack> deleted = shop.deleteMessage(topic, rude);
        CompletableFuture<Ack> wrong = shop.deleteMessage(topic + ".other", typo);
        CompletableFuture<Ack> edited = shop.batch().deleteMessage(topic, typo).add(topic, "hello").commit();
        assertFails("bad_batch", true, wrong);
        assertEquals(deleted.get().seq() + 1, edited.get().seq());
        assertEquals(rude + " " + typo, seen.take() + " " + seen.take());
        until(() -> shop.count(topic, 0).get() == 1);
        assertEquals("hello", shop.history(topic, 50).get().messages().get(0).text());

        closing(shop.work("java." + unique, topic, 1, Collections.singletonMap("from", "first"),
            (job, result) -> result.deleteMessage(topic, job.seq())));
        assertEquals("" + (edited.get().seq() + 1), seen.take());
    }

    @Test
    public void amongManyDeletionsOnlyTheWrongOneFails() throws Exception {
        String topic = "java." + unique;
        long seq = shop.publish(topic, "rude").get().seq();
        for (int count = 0; count < 10; count++) {
            shop.deleteMessage(topic, seq);
        }
        long kept = shop.publish(topic, "kept").get().seq();
        shop.publish(topic, "in flight");
        CompletableFuture<Ack> right = shop.deleteMessage(topic, seq);
        CompletableFuture<Ack> wrong = shop.deleteMessage(topic + ".other", kept);
        CompletableFuture<Ack> later = shop.publish(topic, "later");
        assertFails("bad_batch", true, wrong);
        assertTrue(right.get().seq() < later.get().seq());
        until(() -> shop.count(topic, 0).get() == 3);
        until(() -> shop.count("$sys.deleted." + topic, 0).get() == 11);
    }

    @Test
    public void aWithdrawnNotificationLeavesTheInbox() throws Exception {
        Push push = closing(RealCluster.as("a.b").build()).push();
        push.inbox(entry -> seen.add("+" + entry.id()), id -> seen.add("-" + id)).ready().get();
        String first = shop.batch().notifyUser("a.b", "Paid").commit().get().notifications().get(0);
        assertEquals("+" + first, seen.take());
        String second = shop.batch().withdraw("a.b", first).notifyUser("a.b", "Due").commit().get()
            .notifications().get(0);
        until(() -> seen.contains("-" + first) && seen.contains("+" + second));
        shop.withdraw("a.b", second).get();
        until(() -> push.countUnread().get() == 0);
        Batch silent = shop.batch().notifyUser("a.b", Json.of("silent", true, "collapse", "x"));
        assertTrue(assertFails("bad_batch", true, silent.commit()).getMessage().contains("withdraw"));
    }

    @Test
    public void tablesAreReadWatchedAndGuarded() throws Exception {
        String name = "java.t" + unique;
        Table table = shop.table(name);
        for (String key : Arrays.asList("..", ".", "a/b/", "a b+%2E.?#")) {
            assertNull(table.get(key).get());
            table.put(key, key).get();
            assertEquals(key, table.causal().get(key).get().text());
            assertEquals(key, table.get(key).get().text());
        }
        for (int i = 0; i < 1_100; i++) {
            table.put("row" + i, "x");
        }
        table.put("tea", "18");
        table.put("tea", "17").get();
        assertEquals(1_105, table.scan("").get().size());
        assertEquals(1_050, table.scan("", "", 1_050).get().size());
        assertEquals(table.scan("row").get().subList(1, 1_051).toString(),
            table.scan("row", "row0", 1_050).get().toString());
        table.watch("t", () -> seen.add("reset"), row -> seen.add(row.isDeleted() ? "gone" : row.text())).ready().get();
        Batch sale = shop.batch().requireRow(name, table.get("tea").get()).put(name, "tea", "16");
        sale.commit().get();
        assertFails("conflict", true, sale.commit());
        table.delete("tea");
        until(() -> seen.contains("gone"));
        assertEquals("[reset, 17, 16, gone]", seen.toString());
        assertEquals(5, (long) table.increment("next", 5).get());
        assertEquals(0, (long) table.increment("next", -5, 0).get());
        assertFails("conflict", true, table.increment("next", -1, 0));
    }

    @Test
    public void aMemberIsPresentUntilTheRoomIsTakenAway() throws Exception {
        Client anna = closing(RealCluster.as("anna").build());
        shop.http("POST", "/v1/rooms/" + unique + "/members", "{\"users\": [\"anna\"], \"role\": \"pupil\"}").get();
        assertEquals("pupil", anna.rooms().get().get(unique));
        String filter = "java.room." + unique + ".*";
        Subscription chat = anna.subscribe(filter, message -> { });
        anna.presence(filter, presence -> seen.addAll(presence.users()));
        assertEquals("anna", seen.take());
        shop.http("POST", "/v1/rooms/" + unique + "/remove", "{\"users\": [\"anna\"]}").get();
        assertFails("forbidden", true, chat.ended());
    }

    @Test
    public void aReceiptSurvivesAKillAndASignOutNeedsNoToken() throws Exception {
        Client anna = closing(RealCluster.as("anna").directory(folder.getRoot()).build());
        String device = anna.push().register("console", unique).get();
        until(() -> anna.http("GET", "/v1/push/devices", null).get().toString().contains(device));
        anna.push().inbox(entry -> seen.add("+" + entry.id()), id -> seen.add("-" + id)).ready().get();
        String id = shop.batch().notifyUser("anna", "Shipped").commit().get().notifications().get(0);
        until(() -> seen.contains("+" + id));

        ScriptedNode silent = closing(new ScriptedNode());
        Process phone = new ProcessBuilder(System.getProperty("java.home") + "/bin/java", "-XX:-UsePerfData",
            "-XX:TieredStopAtLevel=1", "-cp", System.getProperty("java.class.path"), ClusterIT.class.getName(),
            silent.url(), folder.getRoot().getPath(), id).start();
        closing(phone::destroyForcibly);
        silent.next();
        phone.destroyForcibly().waitFor();

        Client expired = closing(RealCluster.as("nobody").directory(folder.getRoot()).build());
        until(() -> seen.contains("-" + id));
        expired.push().signOut().get();
        until(() -> !anna.http("GET", "/v1/push/devices", null).get().toString().contains(device));
    }

    /** The phone that is killed. */
    public static void main(String[] args) throws Exception {
        Client.builder(args[0]).directory(new File(args[1])).build().push().report(args[2], "opened").get();
    }

    @Test
    public void anAppWithoutADeviceReadsItsInboxAndPreferences() throws Exception {
        Push push = closing(RealCluster.as("李娜").build()).push();
        Ack ack = shop.batch().notifyUser("李娜", "一").notifyUser("李娜", "二").commit().get();
        until(() -> push.countUnread().get() == 2);
        push.markAllRead(ack.notifications().get(0)).get();
        until(() -> push.countUnread().get() == 1);
        push.inbox(InboxEntry::confirm);
        until(() -> push.countUnread().get() == 0);
        push.prefer(Json.of("zone", "Asia/Shanghai")).get();
        until(() -> Json.text(push.preferences().get(), "zone").equals("Asia/Shanghai"));
    }
}
