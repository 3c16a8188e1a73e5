// SPDX-License-Identifier: Apache-2.0
#include "runtime/authentication/authenticator.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <vector>

#include "journal/testing/scratch_directory.hpp"
#include "runtime/authentication/credentials_file.hpp"
#include "runtime/io/testing/test_authority.hpp"
#include "runtime/testing/perimeter_fixture.hpp"

namespace lockstep::authenticator_test {

using namespace lockstep::testing;

/// A node with 32 connection slots that knows the tokens "seven" and "eight".
struct Guarded {
  std::shared_ptr<ClientAccess> open_access() const {
    const std::string path = scratch.path() + "/credentials";
    std::ofstream(path) << "7 " << token_id("seven") << "\n8 " << token_id("eight");
    std::filesystem::permissions(path, std::filesystem::perms::owner_read);
    return ClientAccess::open({.credentials = path}).value();
  }
  PerimeterFixture::Options options() const {
    PerimeterFixture::Options made;
    made.perimeter.access = access.get();
    made.perimeter.shares.slots.max_connections = 32;
    made.perimeter.shares.memory_bytes = 200'000;
    return made;
  }
  std::vector<testing::ReadFrame> ask(io::ConnectionId client, const std::string& bytes) {
    node.send_and_poll(client, bytes, 2);
    node.execute_and_poll(2);
    return node.read(client);
  }
  io::ConnectionId log_in(const std::string& token) {
    const auto client = node.network.connect();
    REQUIRE(ask(client, hello_with(token)).at(0).header.kind == wire::FrameKind::hello_ok);
    return client;
  }

  ScratchDirectory scratch;
  std::shared_ptr<ClientAccess> access = open_access();
  PerimeterFixture node{options()};
};

TEST_CASE("a credentials file is parsed strictly, and errors do not quote it") {
  const std::string id = "token:9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";
  CHECK(token_id("test") == id);
  CHECK(parse_credentials("# comment\n\n7 " + id + " web shop\r\n", "f").value().at(0).label == "web shop");
  const std::string other = token_id("other");
  for (const std::string& line : std::vector<std::string>{"0 " + other, "-1 " + other, "8 " + other + "0",
                                                          "8 x" + other, "8 " + id, "8", "SECRET", "8 token:SECRET"}) {
    const auto parsed = parse_credentials("7 " + id + "\n" + line, "f");
    REQUIRE_FALSE(parsed.has_value());
    CHECK(parsed.error().message.starts_with("f:2: "));
    CHECK_FALSE(parsed.error().message.contains("SECRET"));
  }
}

TEST_CASE_FIXTURE(Guarded, "the record format of a principal is stable") {
  CHECK(ask(log_in("seven"), deposit_frame(1)).at(0).payload == payload_of<Deposit>(1U, 5));
  const RecordView record = RecordCursor(node.pool.view(node.executed).payload).next().value();
  CHECK(record.header->flags == 1);
  CHECK(std::string(reinterpret_cast<const char*>(record.body().data()), record.body().size()) ==
        '\7' + std::string(15, '\0') + payload_of<Deposit>(1U, 5));
}

TEST_CASE_FIXTURE(Guarded, "a second hello cannot change the credential, and a token must fit its frame") {
  const auto replies = ask(node.network.connect(), hello_with("seven", 0) + hello_with("eight", 0));
  CHECK(replies.at(1).error().code == wire::WireError::unauthenticated);
  CHECK(ask(node.network.connect(), hello_frame({.token_bytes = UINT32_MAX})).at(0).error().code ==
        wire::WireError::malformed);
}

TEST_CASE_FIXTURE(Guarded, "a flood of connections does not evict another principal at the same address") {
  for (int i = 0; i != 30; ++i) log_in("eight");
  const auto modest = log_in("seven");
  for (int i = 0; i != 50; ++i) log_in("eight");
  for (int i = 0; i != 50; ++i) ask(node.network.connect(), "x");
  CHECK(ask(modest, deposit_frame(1)).size() == 1);
}

TEST_CASE_FIXTURE(Guarded, "a stranger takes no slot from a principal, even if principals have all slots") {
  std::vector<io::ConnectionId> clients;
  for (int i = 0; i != 32; ++i) clients.push_back(log_in("seven"));
  for (int i = 0; i != 50; ++i) ask(node.network.connect(), "x");
  CHECK(std::ranges::all_of(clients, [&](io::ConnectionId each) { return node.network.is_open(each); }));

  CHECK(ask(log_in("eight"), deposit_frame(1)).size() == 1);
  CHECK(std::ranges::count_if(clients, [&](io::ConnectionId each) { return node.network.is_open(each); }) == 31);
}

TEST_CASE_FIXTURE(Guarded, "a stranger takes no memory from a principal") {
  const auto large = message_frame<Deposit>(wire::FrameKind::request, 1, 1, std::string(60'000, 'x'));
  const std::vector<io::ConnectionId> clients = {log_in("seven"), log_in("seven")};
  for (const auto client : clients) ask(client, large.substr(0, 59'000));

  node.steady_ns += 1'000'000'000;
  for (int i = 0; i != 25; ++i) ask(node.network.connect(), hello_with(std::string(8000, 'x'), 0).substr(0, 7000));
  CHECK(node.perimeter.metrics().cut_off_total.value() != 0);
  for (const auto client : clients) CHECK(ask(client, large.substr(59'000)).size() == 1);
}

TEST_CASE_FIXTURE(Guarded, "silent strangers do not evict a new client that has begun its hello") {
  const std::string hello = hello_with("seven");
  for (int i = 0; i != 50; ++i) ask(node.network.connect(), "");
  const io::ConnectionId client = node.network.connect();
  ask(client, hello.substr(0, 20));

  for (int i = 0; i != 100; ++i) ask(node.network.connect(), "");
  REQUIRE(node.network.is_open(client));
  CHECK(ask(client, hello.substr(20)).at(0).header.kind == wire::FrameKind::hello_ok);
}

TEST_CASE("slow strangers at a new client's address take neither its slot nor its memory during its TLS handshake") {
  const ScratchDirectory scratch;
  io::TlsFiles files = TestAuthority(scratch.path(), "ca").issue("node");
  files.authority.clear();
  files.serves_clients = true;
  const auto access = ClientAccess::open({.tls = files}).value();
  const std::string record_header("\x16\x03\x01\x3f\x00", 5);

  for (const std::size_t memory_bytes : {2'000'000U, 200'000'000U}) {
    CAPTURE(memory_bytes);
    PerimeterFixture::Options options;
    options.perimeter.access = access.get();
    options.perimeter.shares.slots.max_connections = 32;
    options.perimeter.shares.memory_bytes = memory_bytes;
    PerimeterFixture node(options);
    const auto connect = [&](const std::string& input) {
      const io::ConnectionId id = node.network.connect();
      node.send_and_poll(id, input, 2);
      node.steady_ns += 5'000'000;
      return id;
    };

    for (int i = 0; i != 50; ++i) connect(record_header);
    const io::ConnectionId client = connect(record_header + std::string(500, 'x'));
    for (int i = 0; i != 200; ++i) connect(record_header);
    CHECK(node.network.open_count() < 40);
    CHECK(node.network.is_open(client));
  }
}

TEST_CASE_FIXTURE(Guarded, "a principal cannot take another's memory by using many connections") {
  const auto large = message_frame<Deposit>(wire::FrameKind::request, 1, 1, std::string(40'000, 'x'));
  const auto modest = log_in("seven");
  ask(modest, large.substr(0, 30'000));
  for (int i = 0; i != 30; ++i) ask(node.network.connect(), hello_with("eight", 0) + large.substr(0, 10'000));
  CHECK(node.perimeter.metrics().cut_off_total.value() != 0);
  CHECK(ask(modest, large.substr(30'000)).size() == 1);
}

}  // namespace lockstep::authenticator_test
