// SPDX-License-Identifier: Apache-2.0

import com.sun.jna.Library;
import com.sun.jna.Native;
import com.sun.jna.Pointer;
import com.sun.jna.Structure;
import java.nio.charset.StandardCharsets;
import java.util.Map;

/**
 * Sends three pipelined deposits to the bank example, and then starts to watch the balance.
 *
 * <pre>java -cp /usr/share/java/jna.jar Deposit.java 127.0.0.1:7070</pre>
 */
public class Deposit {
  /** The parts of lockstep/client.h that this example uses. */
  public interface Lockstep extends Library {
    int REQUEST = 1;
    int REPLY = 1, REFUSAL = 2, FAILED = 3, ITEM = 5, ENDED = 8;

    Pointer lockstep_create();
    void lockstep_destroy(Pointer client);
    String lockstep_last_error(Pointer client);
    int lockstep_set_option(Pointer client, String name, String value);
    int lockstep_start(Pointer client);
    long lockstep_send(
        Pointer client, int how, String actor, long key, String stringKey, String message, byte[] payload, int bytes);
    long lockstep_watch(
        Pointer client, String actor, long key, String stringKey, String query, byte[] payload, int bytes);
    int lockstep_process(Pointer client, int timeoutMs);
    Event lockstep_next_event(Pointer client);
  }

  @Structure.FieldOrder({
    "kind", "executed", "id", "seq", "payload", "payloadBytes", "messageType", "position", "error", "errorCode",
    "retryAfterMs"
  })
  public static class Event extends Structure {
    public int kind, executed;
    public long id, seq;
    public String payload;
    public int payloadBytes, messageType;
    public String position, error;
    public int errorCode, retryAfterMs;
  }

  /** One thread at a time may use a client. */
  static class Client implements AutoCloseable {
    private static final Lockstep C =
        Native.load("lockstep_client", Lockstep.class, Map.of(Library.OPTION_STRING_ENCODING, "UTF-8"));
    private final Pointer handle = C.lockstep_create();

    Client(String nodes) {
      check(C.lockstep_set_option(handle, "nodes", nodes));
      check(C.lockstep_start(handle));
    }

    /** Queues a request and returns its number. */
    long send(String actor, long key, String message, String fields) {
      byte[] json = fields.getBytes(StandardCharsets.UTF_8);
      return check(C.lockstep_send(handle, Lockstep.REQUEST, actor, key, null, message, json, json.length));
    }

    /** Subscribes to the results of a query and returns the subscription's number. */
    long watch(String actor, long key, String query, String fields) {
      byte[] json = fields.getBytes(StandardCharsets.UTF_8);
      return check(C.lockstep_watch(handle, actor, key, null, query, json, json.length));
    }

    /** Waits for a reply or for a result of a watch, and returns its JSON. */
    String next() {
      while (true) {
        check(C.lockstep_process(handle, -1));
        Event event = C.lockstep_next_event(handle);
        switch (event.kind) {
          case Lockstep.REPLY, Lockstep.ITEM:
            return event.payload;
          case Lockstep.REFUSAL, Lockstep.FAILED, Lockstep.ENDED:
            throw new IllegalStateException(event.error + event.payload);
        }
      }
    }

    @Override
    public void close() {
      C.lockstep_destroy(handle);
    }

    private long check(long result) {
      if (result < 0) throw new IllegalStateException(C.lockstep_last_error(handle));
      return result;
    }
  }

  public static void main(String[] arguments) {
    if (arguments.length != 1) throw new IllegalArgumentException("usage: Deposit HOST:PORT");
    try (Client client = new Client(arguments[0])) {
      for (int i = 0; i < 3; i++) client.send("bank.Branch", 3, "bank.Deposit", "{\"account\": 3, \"amount\": 50}");
      for (int i = 0; i < 3; i++) System.out.println("deposited: " + client.next());

      client.watch("bank.Branch", 3, "bank.GetBalance", "{\"account\": 3}");
      System.out.println("watching: " + client.next());
    }
  }
}
