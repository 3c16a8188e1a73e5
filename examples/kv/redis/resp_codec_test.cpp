// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <string>
#include <vector>

#include "examples/kv/redis/testing/bank_resp.hpp"
#include "runtime/testing/perimeter_fixture.hpp"

namespace lockstep::resp_codec_test {

using namespace lockstep::testing;

struct RespFixture : PerimeterFixture {
  explicit RespFixture(const Options& options = {}, const resp::Application& commands = bank_resp_application())
      : PerimeterFixture(options) {
    listen_for_resp(perimeter, commands);
  }
  io::ConnectionId client() { return network.connect(1); }
  std::string talk(io::ConnectionId client, std::string_view bytes) {
    network.client_sends(client, bytes);
    for (int i = 0; i != 4; ++i) {
      poll();
      execute();
    }
    poll_times(2);
    return network.client_reads(client);
  }
  /// Returns the unexecuted records and marks them as executed, without replying.
  std::vector<RecordHeader> waiting() {
    std::vector<RecordHeader> records;
    for (std::uint64_t index = executed + 1; index <= pool.sealed(); ++index) {
      RecordCursor cursor(pool.view(index).payload);
      while (const auto record = cursor.next()) records.push_back(*record->header);
    }
    executed = pool.sealed();
    pool.publish_durable(executed);
    pool.publish_committed(executed);
    pool.publish_executed(0, executed);
    return records;
  }
  void reply_amount(const RecordHeader& record, std::int64_t amount) {
    const std::string payload = payload_of<Deposit>(std::uint64_t{1}, amount);
    send_reply(record, std::as_bytes(std::span(payload)));
  }
};

/// A test node with one Redis protocol client.
struct Connected {
  RespFixture fixture;
  const io::ConnectionId client = fixture.client();
};

TEST_CASE_FIXTURE(Connected, "a command becomes one actor message and returns the actor's reply") {
  CHECK(fixture.talk(client, "*3\r\n$7\r\nDEPOSIT\r\n$1\r\n7\r\n$2\r\n42\r\n") == ":42\r\n");
  CHECK(fixture.talk(client, "deposit 7 -5\r\n") == ":-5\r\n");
  RecordCursor records(fixture.pool.view(1).payload);
  const auto record = records.next();
  CHECK(record->header->actor_type == teller_type);
  CHECK(record->header->key == 7);
  CHECK(record->header->request == 1);
}

TEST_CASE_FIXTURE(Connected, "a missing argument is an error and does not reuse the previous command's value") {
  CHECK(fixture.talk(client, "DEPOSIT 7 5\r\nBIG\r\n") == ":5\r\n-ERR wrong number of arguments for 'big' command\r\n");
}

TEST_CASE_FIXTURE(Connected, "out-of-order replies are sent in command order") {
  fixture.send_and_poll(client, "DEPOSIT 1 1\r\nDEPOSIT 1 2\r\nPING\r\nDEPOSIT 1 3\r\nECHO last\r\n", 2);
  const auto records = fixture.waiting();
  REQUIRE(records.size() == 3);
  CHECK(records[2].ack_distance == 3);  // The three commands before this one still await their replies.
  fixture.reply_amount(records[2], 3);
  fixture.poll_times(2);
  CHECK(fixture.network.client_reads(client).empty());
  fixture.reply_amount(records[0], 1);
  fixture.poll_times(2);
  CHECK(fixture.network.client_reads(client) == ":1\r\n");
  fixture.reply_amount(records[1], 2);
  fixture.poll_times(2);
  CHECK(fixture.network.client_reads(client) == ":2\r\n+PONG\r\n:3\r\n$4\r\nlast\r\n");
}

TEST_CASE_FIXTURE(Connected, "SELECT affects only later commands on the same connection") {
  CHECK(fixture.talk(client, "DEPOSIT 1 1\r\nSELECT 3\r\nDEPOSIT 1 1\r\n") == ":1\r\n+OK\r\n:1000\r\n");
  CHECK(fixture.talk(fixture.client(), "DEPOSIT 1 1\r\n") == ":1\r\n");
  CHECK(fixture.talk(client, "SELECT 16\r\n") == "-ERR DB index is out of range\r\n");
}

TEST_CASE_FIXTURE(Connected, "common client setup commands are supported") {
  CHECK(fixture.talk(client, "PING\r\n") == "+PONG\r\n");
  CHECK(fixture.talk(client, "PING \"a b\"\r\n") == "$3\r\na b\r\n");
  CHECK(fixture.talk(client, "COMMAND\r\n") == "*0\r\n");
  CHECK(fixture.talk(client, "COMMAND COUNT\r\n") == ":0\r\n");
  CHECK(fixture.talk(client, "CLIENT SETNAME me\r\nCLIENT GETNAME\r\n") == "+OK\r\n$2\r\nme\r\n");
  CHECK(fixture.talk(client, "CLIENT SETINFO LIB-NAME x\r\n") == "+OK\r\n");
  CHECK(fixture.talk(client, "CONFIG GET save\r\n") == "*2\r\n$4\r\nsave\r\n$0\r\n\r\n");
  CHECK(fixture.talk(client, "CONFIG GET nothing\r\n") == "*0\r\n");
  CHECK(fixture.talk(client, "INFO\r\n").find("redis_version:") != std::string::npos);
  CHECK(fixture.talk(client, "HELLO 4\r\n") == "-NOPROTO unsupported protocol version\r\n");
  CHECK(fixture.talk(client, "HELLO 2\r\n").substr(0, 5) == "*14\r\n");
  CHECK(fixture.talk(client, "HELLO 3\r\n").starts_with("%7\r\n"));
}

TEST_CASE_FIXTURE(Connected, "a rejected setup command changes neither the client's name nor its protocol") {
  CHECK(fixture.talk(client, "CLIENT SETNAME me\r\n") == "+OK\r\n");
  for (const auto& [command, error] : {std::pair{"CLIENT", "-ERR wrong number of arguments"},
                                       {"CLIENT SETNAME \"a b\"", "-ERR Client names cannot contain spaces"},
                                       {"HELLO 3 SETNAME \"a\\nb\"", "-ERR Client names cannot contain spaces"},
                                       {"HELLO 3 SETNAME", "-ERR Syntax error in HELLO option"},
                                       {"HELLO 3 AUTH default", "-ERR Syntax error in HELLO option"},
                                       {"AUTH", "-ERR wrong number of arguments"},
                                       {"AUTH secret", "-ERR AUTH <password> called without any password"}}) {
    const std::string reply = fixture.talk(client, std::string(command) + "\r\n");
    CHECK_MESSAGE(reply.starts_with(error), reply);
  }
  // RESP3 would write the empty map as %0.
  CHECK(fixture.talk(client, "CLIENT GETNAME\r\nCONFIG GET nothing\r\n") == "$2\r\nme\r\n*0\r\n");
}

TEST_CASE("ROLE reports the leader as a master, and a follower as a replica without a link") {
  Leadership leadership;
  leadership.sequencing = true;
  RespFixture fixture({.leadership = &leadership});
  CHECK(fixture.talk(fixture.client(), "ROLE\r\n") == "*3\r\n$6\r\nmaster\r\n:0\r\n*0\r\n");
  leadership.step_down();
  fixture.poll();
  CHECK(fixture.talk(fixture.client(), "ROLE\r\n") == "*5\r\n$5\r\nslave\r\n$1\r\n?\r\n:0\r\n$7\r\nconnect\r\n:-1\r\n");
}

TEST_CASE("client ids are positive and unique, and CLIENT ID and HELLO report the same id") {
  RespFixture fixture;
  const auto first = fixture.client();
  const auto second = fixture.client();
  const std::string id = fixture.talk(first, "CLIENT ID\r\n");
  REQUIRE(id.size() > 3);
  CHECK((id[0] == ':' && id[1] >= '1' && id[1] <= '9'));
  CHECK(fixture.talk(second, "CLIENT ID\r\n") != id);
  CHECK(fixture.talk(first, "HELLO 2\r\n").find("$2\r\nid\r\n" + id) != std::string::npos);
}

TEST_CASE_FIXTURE(Connected, "an invalid command gets an error and leaves the connection open") {
  CHECK(fixture.talk(client, "NONSENSE\r\n") == "-ERR unknown command 'NONSENSE'\r\n");
  CHECK(fixture.talk(client, "*1\r\n$3\r\n\r\n\x01\r\n") == "-ERR unknown command '??\?'\r\n");
  CHECK(fixture.talk(client, "DEPOSIT 1\r\n") == "-ERR wrong number of arguments for 'deposit' command\r\n");
  CHECK(fixture.talk(client, "DEPOSIT 1 1.5\r\n") == "-ERR value is not an integer or out of range\r\n");
  CHECK(fixture.talk(client, "BIG 100000\r\n") == "-ERR the message is larger than the node accepts\r\n");
  CHECK(fixture.talk(client, "BIG 1000\r\n") == "$5\r\nother\r\n");
}

TEST_CASE_FIXTURE(Connected, "a failed handler returns an error and a handler that does not reply returns OK") {
  fixture.send_and_poll(client, "DEPOSIT 1 1\r\nDEPOSIT 1 2\r\n", 2);
  const auto records = fixture.waiting();
  fixture.send_reply(records[0], {}, Outcome::trapped, 4);
  fixture.send_reply(records[1], {}, Outcome::no_reply);
  fixture.poll_times(2);
  CHECK(fixture.network.client_reads(client) ==
        "-ERR the operation failed and changed no state (trap effect_bytes): the output exceeds [genesis] "
        "message_bytes or handler_effect_bytes; request less data at a time\r\n+OK\r\n");
}

TEST_CASE_FIXTURE(Connected, "the error for an exceeded limit names the setting") {
  for (const auto& [trap, setting] : {std::pair{TrapKind::write_budget, "[genesis] handler_write_bytes"},
                                      {TrapKind::message_flood, "[genesis] cascade_bytes"},
                                      {TrapKind::arena_exhausted, "its arena_bytes"},
                                      {TrapKind::shard_full, "[genesis] shard_memory_bytes"}}) {
    fixture.send_and_poll(client, "DEPOSIT 1 1\r\n", 2);
    fixture.send_reply(fixture.waiting().at(0), {}, Outcome::trapped, static_cast<std::uint32_t>(trap));
    fixture.poll_times(2);
    const std::string reply = fixture.network.client_reads(client);
    CHECK_MESSAGE(reply.contains(setting), reply);
  }
}

TEST_CASE_FIXTURE(Connected, "a refusal is an error, and is not rendered as a reply") {
  fixture.send_and_poll(client, "DEPOSIT 1 1\r\n", 2);
  const std::string refusal = payload_of<Deposit>(std::uint64_t{1}, std::int64_t{1});
  fixture.send_reply(fixture.waiting().at(0), std::as_bytes(std::span(refusal)), Outcome::reply, 1);
  fixture.poll_times(2);
  CHECK(fixture.network.client_reads(client) == "-REFUSED lockstep.testing.Deposit; the command changed nothing\r\n");
}

TEST_CASE("an exception in translate() or render() fails only that command") {
  resp::Application commands;
  commands.translate = [](resp::Command& command) {
    if (command.name() == "THROW") throw std::exception();
    translate_bank(command);
  };
  commands.render = [](const resp::Reply&, resp::Writer& out) {
    out.array(2);
    throw std::exception();
  };
  RespFixture fixture({}, commands);
  CHECK(fixture.talk(fixture.client(), "THROW\r\nDEPOSIT 1 1\r\nPING\r\n") ==
        "-ERR the command was not executed, because translate() threw an exception\r\n"
        "-ERR the command was executed, but render() threw an exception\r\n+PONG\r\n");
}

TEST_CASE_FIXTURE(Connected, "a second reply to the same command is ignored") {
  fixture.send_and_poll(client, "DEPOSIT 1 1\r\nDEPOSIT 1 2\r\n", 2);
  const auto records = fixture.waiting();
  REQUIRE(records.size() == 2);
  fixture.reply_amount(records[0], 10);
  fixture.reply_amount(records[0], 11);
  fixture.reply_amount(records[1], 20);
  fixture.reply_amount(records[1], 21);
  fixture.poll_times(2);
  CHECK(fixture.network.client_reads(client) == ":10\r\n:20\r\n");
}

TEST_CASE_FIXTURE(Connected, "a protocol error closes the connection after earlier replies are sent") {
  const auto other = fixture.client();
  fixture.send_and_poll(client, "DEPOSIT 1 1\r\n*1\r\n:5\r\nPING\r\n", 3);
  CHECK(fixture.network.is_open(client));
  fixture.reply_amount(fixture.waiting().at(0), 1);
  fixture.poll_times(3);
  CHECK(fixture.network.client_reads(client) == ":1\r\n-ERR Protocol error: expected '$'\r\n");
  CHECK_FALSE(fixture.network.is_open(client));
  CHECK(fixture.talk(other, "PING\r\n") == "+PONG\r\n");
}

TEST_CASE_FIXTURE(Connected, "QUIT replies OK and closes the connection") {
  CHECK(fixture.talk(client, "DEPOSIT 1 1\r\nQUIT\r\nPING\r\n") == ":1\r\n+OK\r\n");
  CHECK_FALSE(fixture.network.is_open(client));
}

TEST_CASE("a pipeline longer than max_in_flight completes") {
  PerimeterFixture::Options options;
  options.perimeter.codec.max_in_flight = 8;
  RespFixture fixture(options);
  const auto client = fixture.client();
  std::string bytes;
  std::string expected;
  for (int i = 0; i != 100; ++i) {
    bytes += "DEPOSIT 1 " + std::to_string(i) + "\r\nPING\r\n";
    expected += ":" + std::to_string(i) + "\r\n+PONG\r\n";
  }
  fixture.network.client_sends(client, bytes);
  std::string read;
  for (int i = 0; i != 100; ++i) {
    fixture.poll();
    fixture.execute();
    read += fixture.network.client_reads(client);
  }
  fixture.poll_times(2);
  read += fixture.network.client_reads(client);
  CHECK(read == expected);
}

TEST_CASE("buffering of out-of-order replies is bounded and loses nothing") {
  PerimeterFixture::Options options;
  options.perimeter.max_output_bytes = 20'000;
  RespFixture fixture(options);
  const auto client = fixture.client();
  const std::string echoed(1000, 'x');
  std::string bytes = "DEPOSIT 1 5\r\n";
  std::string expected = ":5\r\n";
  for (int i = 0; i != 100; ++i) {
    bytes += "ECHO " + echoed + "\r\n";
    expected += "$1000\r\n" + echoed + "\r\n";
  }
  fixture.network.set_chunk_bytes(3000);
  fixture.send_and_poll(client, bytes, 20);
  CHECK(fixture.network.is_paused(client));
  std::string read;
  for (int i = 0; i != 100; ++i) {
    fixture.execute_and_poll(1);
    read += fixture.network.client_reads(client);
  }
  CHECK(read == expected);
}

TEST_CASE("a reply to a connection that sent no commands is dropped") {
  RespFixture fixture;
  const auto first = fixture.client();
  fixture.send_and_poll(first, "DEPOSIT 1 5\r\n", 2);
  const RouteId route = fixture.waiting().at(0).requester.connection();
  const auto second = fixture.client();
  fixture.poll();
  fixture.push_reply({.route = RouteId{std::to_underlying(route) + 1}, .request = 1}, {});
  fixture.poll_times(2);
  CHECK(fixture.network.client_reads(second).empty());
  CHECK(fixture.talk(second, "DEPOSIT 1 6\r\n") == ":6\r\n");
}

TEST_CASE("a full batch pool pauses pipelined commands without losing or repeating any") {
  RespFixture fixture({.pool = small_pool});
  const auto client = fixture.client();
  std::string bytes;
  for (int i = 0; i != 300; ++i) bytes += "DEPOSIT 1 " + std::to_string(i) + "\r\n";
  fixture.network.set_chunk_bytes(977);
  fixture.network.client_sends(client, bytes);
  std::string read;
  for (int i = 0; i != 100; ++i) {
    if (i % 3 == 0) fixture.execute();
    fixture.poll();
    read += fixture.network.client_reads(client);
  }
  std::string expected;
  for (int i = 0; i != 300; ++i) expected += ":" + std::to_string(i) + "\r\n";
  CHECK(read == expected);
}

TEST_CASE("no line of an HTTP or TLS request runs as a command") {
  RespFixture fixture;
  for (const char* start : {"POST / HTTP/1.1", "GET /a HTTP/1.0", "PRI * HTTP/2.0", "host:a", "\x16\x03\x01"}) {
    const auto client = fixture.client();
    CHECK(fixture.talk(client, std::string(start) + "\r\n\r\nDEPOSIT 1 1\r\n").starts_with("-ERR Protocol error"));
    CHECK_FALSE(fixture.network.is_open(client));
  }
  CHECK(fixture.stamped() == 0);
}

TEST_CASE_FIXTURE(Connected, "an application without transactions runs no command between MULTI and EXEC") {
  CHECK(fixture.talk(client, "MULTI\r\nDEPOSIT 1 1\r\nEXEC\r\n").contains("-EXECABORT"));
  CHECK(fixture.stamped() == 0);
}

TEST_CASE("a nested MULTI is an error that keeps the transaction and its commands") {
  resp::Application commands = bank_resp_application();
  commands.combine = [](resp::Command& command, const Address&, std::span<const resp::Queued> queued) {
    command.reply().error("COMBINED " + std::to_string(queued.size()));
  };
  RespFixture fixture({}, commands);
  CHECK(fixture.talk(fixture.client(), "MULTI\nDEPOSIT 1 1\nMULTI\nDEPOSIT 1 2\nEXEC\n") ==
        "+OK\r\n+QUEUED\r\n-ERR MULTI calls can not be nested\r\n+QUEUED\r\n-COMBINED 2\r\n");
}

TEST_CASE("a transaction is bounded in targets, size and time") {
  const RespFixture::Options options;
  resp::Application commands = bank_resp_application();
  commands.combine = [](resp::Command&, const Address&, std::span<const resp::Queued>) {};
  RespFixture fixture(options, commands);
  const auto client = fixture.client();
  CHECK(fixture.talk(client, "MULTI\nDEPOSIT 1 1\nDEPOSIT 2 1\nEXEC\n").contains("one actor\r\n-EXECABORT"));
  CHECK(fixture.talk(client, "MULTI\nBIG 60000\nBIG 60000\nBIG 60000\nBIG 60000\nBIG 60000\nEXEC\n")
            .contains("-EXECABORT"));
  CHECK(fixture.talk(client, "MULTI\nBIG 60000\n") == "+OK\r\n+QUEUED\r\n");
  CHECK(fixture.perimeter.metrics().memory_bytes.value() > 60'000);
  fixture.steady_ns += options.perimeter.frame_timeout_ns / 2;
  CHECK(fixture.talk(client, "BIG 1\n") == "+QUEUED\r\n");  // Does not extend the deadline.
  fixture.steady_ns += options.perimeter.frame_timeout_ns / 2;
  fixture.poll_times(3);
  CHECK_FALSE(fixture.network.is_open(client));
}

TEST_CASE("a flood of commands that need no actor takes turns with other clients") {
  SlowHostClock clock;
  PerimeterFixture::Options options;
  options.perimeter.budget.clock = &clock;
  RespFixture fixture(options);
  const auto client = fixture.client();
  const auto other = fixture.client();
  fixture.send_and_poll(client, std::string(100'000, '\n') + "PING\r\n", 2);
  CHECK(fixture.talk(other, "PING\r\n") == "+PONG\r\n");
  CHECK(fixture.network.client_reads(client).empty());
  while (fixture.poll() != 0) continue;
  CHECK(fixture.network.client_reads(client) == "+PONG\r\n");
}

TEST_CASE("a command over the rate limit is answered in order, with the time to wait") {
  RespFixture node(
      {.perimeter = {.codec = {}, .shares = {}, .rates = std::make_shared<RateTable>(2, std::set<Principal>())}});
  CHECK(node.talk(node.client(), "DEPOSIT 1 1\r\nDEPOSIT 1 2\r\nDEPOSIT 1 3\r\nPING\r\n") ==
        ":1\r\n:2\r\n-RATELIMITED this client has exceeded its rate limit; retry in 500 ms\r\n+PONG\r\n");
  CHECK(node.stamped() == 2);
}

}  // namespace lockstep::resp_codec_test
