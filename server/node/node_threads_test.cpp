// SPDX-License-Identifier: Apache-2.0

/// Runs a multithreaded node under concurrent native, Redis, admin and snapshot load, mainly for ThreadSanitizer. The
/// resulting journal must replay to the recorded hashes.

#include <doctest/doctest.h>
#include <fmt/format.h>

#include <array>
#include <atomic>
#include <deque>
#include <filesystem>
#include <string>
#include <string_view>
#include <thread>
#include <vector>

#include "bank.hpp"
#include "base/testing/results.hpp"
#include "base/text_file.hpp"
#include "clients/cpp/socket.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/testing/scratch_directory.hpp"
#include "kv.hpp"
#include "kv_resp.hpp"
#include "lockstep/client.hpp"
#include "replay/core/recorded_roots.hpp"
#include "replay/core/replay.hpp"
#include "runtime/io/sockets.hpp"
#include "runtime/perimeter/connection.hpp"
#include "server/admin/admin_client.hpp"
#include "server/node/node.hpp"
#include "server/startup/release_switch.hpp"

namespace lockstep::node_threads_test {

constexpr std::uint64_t requests_each = 1'500;

const Application& bank_and_store() {
  return application<kv::Database, bank::Branch>();
}

NodeConfig threaded_config(const std::string& data) {
  NodeConfig config;
  config.data = data;
  config.listen = "127.0.0.1:0";
  config.resp = "127.0.0.1:0";
  config.make_resp_codec = resp::serve(kv::resp_application);
  config.threads = "dedicated";
  config.executors = 2;
  config.perimeters = 2;
  config.max_frame_bytes = 16 << 10;
  config.max_batch_bytes = 256 << 10;
  config.segment_bytes = 1 << 20;
  config.snapshot_every_bytes = 1 << 18;
  config.genesis = {.shards = 8, .checkpoint_interval = 64};
  config.seed = 7;
  return config;
}

/// Sends money transfers between bank branches so that executors exchange messages. Returns the number of replies.
std::uint64_t drive_bank(std::uint16_t port, std::uint64_t seed) {
  auto client = Client::connect({.port = port, .request_timeout = std::chrono::seconds(30)});
  if (!client) return 0;
  std::uint64_t replied = 0;
  constexpr std::uint64_t window = 100;
  for (std::uint64_t sent = 0; sent < requests_each; sent += window) {
    for (std::uint64_t i = 0; i < window; ++i) {
      const std::uint64_t from = (seed + sent + i) % 40;
      const std::uint64_t branch = from % bank::branches;
      const auto number =
          i % 2 == 0 ? client->send<bank::Deposit>(ref<bank::Branch>(branch), from, std::int64_t{100})
                     : client->send<bank::Transfer>(ref<bank::Branch>(branch), from, from + 1, std::int64_t{3});
      if (!number) return replied;
    }
    while (client->in_flight() != 0) replied += client->collect_any() ? 1U : 0U;
  }
  return replied;
}

/// Pipelines SET and GET across several shards. Returns the number of replies.
std::uint64_t drive_store(std::uint16_t port) {
  const auto deadline = std::chrono::steady_clock::now() + std::chrono::seconds(30);
  auto socket = client::ClientSocket::connect("127.0.0.1", port, deadline);
  if (!socket) return 0;
  std::string commands;
  for (std::uint64_t i = 0; i < requests_each; i += 3)
    commands += fmt::format("SELECT {}\r\nSET key{} {:0>200}\r\nGET key{}\r\n", i % 16, i % 50, i, i % 50);
  std::uint64_t replied = 0;
  std::array<std::byte, 4096> buffer{};
  // Three commands produce four reply lines: +OK, +OK and a two-line bulk string.
  for (std::uint64_t lines = 0; lines < requests_each / 3 * 4;) {
    const auto written = socket->write(std::as_bytes(std::span(commands)));
    if (!written) return replied;
    commands.erase(0, *written);
    const auto read = socket->read(buffer);
    if (!read || (*read == 0 && !socket->wait(!commands.empty(), deadline))) return replied;
    lines += static_cast<std::uint64_t>(std::ranges::count(std::span(buffer).first(*read), std::byte{'\n'}));
    replied = lines * 3 / 4;
  }
  return replied;
}

/// Polls the admin endpoints until `done`. Returns the number of rounds without errors.
std::uint64_t read_pages(const io::Endpoint& admin, const std::atomic<bool>& done) {
  std::uint64_t rounds = 0;
  while (!done.load(std::memory_order_acquire)) {  // Pairs with the store in serve().
    bool all = true;
    for (const char* page : {"/metrics", "/status", "/hash"}) all = admin_get(admin, page, 10'000).has_value() && all;
    rounds += all ? 1U : 0U;
  }
  return rounds;
}

void serve(const NodeConfig& config, Clock& clock) {
  auto node = Node::open(bank_and_store(), config, clock, std::bind_front(io::make_reactor, config.io));
  REQUIRE_MESSAGE(node, node.error().message);
  (*node)->start();
  std::array<std::uint64_t, 4> replied{};
  std::uint64_t rounds = 0;
  std::atomic<bool> done{false};
  std::thread reader([&] { rounds = read_pages((*node)->admin_endpoint(), done); });
  {
    const std::uint16_t native = (*node)->client_endpoints()[ClientPort::native].port;
    const std::uint16_t resp = (*node)->client_endpoints()[ClientPort::resp].port;
    const std::jthread first([&] { replied[0] = drive_bank(native, 0); });
    const std::jthread second([&] { replied[1] = drive_bank(native, 17); });
    const std::jthread third([&] { replied[2] = drive_store(resp); });
    const std::jthread fourth([&] { replied[3] = drive_store(resp); });
  }
  done.store(true, std::memory_order_release);  // Pairs with the load in read_pages().
  reader.join();
  for (const std::uint64_t count : replied) CHECK(count == requests_each);
  CHECK(rounds != 0);
  const auto metrics = must(admin_get((*node)->admin_endpoint(), "/metrics", 10'000));
  for (const char* name : {"lockstep_completion_queue_overflows_total", "lockstep_receive_buffer_shortages_total",
                           "lockstep_receives_rearmed_total", "lockstep_accept_pauses_total"})
    CHECK_MESSAGE(metrics.find(name) != std::string::npos, name);
  CHECK_FALSE((*node)->failed());
  CHECK((*node)->stop());
}

Result<ReplayResult> replay(const std::string& data, std::uint32_t executors, bool own_threads, Clock& clock) {
  PosixDisk disk;
  const auto genesis = LOCKSTEP_TRY(read_genesis(disk, data));
  auto content = LOCKSTEP_TRY(read_hash_log(disk, data));
  RecordedRoots recorded(std::move(content));
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, data));
  Execution execution(bank_and_store(), genesis.value(), {.executors = executors});
  ReplaySettings options;
  options.own_threads = own_threads;
  options.on_checkpoint = [&](const Checkpoint& checkpoint) { return recorded.compare(checkpoint); };
  auto run = replay_journal(reader, execution, clock, options);
  if (!run) return run;
  LOCKSTEP_TRY(recorded.compare_end(run->final_state));
  CHECK(recorded.compared() > 20);
  CHECK(recorded.not_recorded() == 0);
  return run;
}

TEST_CASE("a cancelled startup stops replaying and the next startup succeeds") {
  const ScratchDirectory directory;
  SystemClock clock;
  NodeConfig config = threaded_config(directory.path());
  config.snapshot_every_bytes = 0;
  config.snapshot_on_shutdown = false;
  serve(config, clock);
  std::uint64_t asked = 0;
  const auto open = [&](std::uint64_t stop_at) {
    asked = 0;
    return Node::open(bank_and_store(), config, clock, std::bind_front(io::make_reactor, config.io),
                      [&](std::uint64_t, std::uint64_t) { return ++asked != stop_at; });
  };
  check_error(open(2), ErrorCode::incomplete);
  CHECK(asked == 2);
  const auto opened = open(0);
  REQUIRE_MESSAGE(opened, opened.error().message);
  CHECK(asked > 2);
}

/// Opens the listeners of a release that has clients on all of its threads, and puts their ports into `config`.
ReleaseHandover listen_on_all_threads(NodeConfig& config, std::size_t threads) {
  ReleaseHandover handover;
  handover.clients.resize(threads);
  for (ClientSockets& thread : handover.clients) {
    for (std::string* const address : {&config.listen, &config.resp}) {
      io::Endpoint at = must(parse_endpoint(*address));
      at.shared = threads > 1;
      at.is_first = at.port == 0;
      io::ListeningSocket listener = must(io::open_listener(at));
      *address = listener.bound.text();
      thread.listeners.push_back(std::move(listener.socket));
    }
  }
  handover.clients[0].listeners.push_back(must(io::open_listener({.host = config.ipc, .is_local = true})).socket);
  return handover;
}

bool answers_ping(client::ClientSocket& socket, std::chrono::steady_clock::time_point deadline) {
  constexpr std::string_view ping = "PING\r\n";
  std::array<std::byte, 1> first{};
  return socket.write(std::as_bytes(std::span(ping))) && socket.wait(false, deadline) && socket.read(first) &&
         first[0] == std::byte{'+'};
}

TEST_CASE("an upgrade that moves the clients off Raft's thread keeps the connections that await accept") {
  for (const std::size_t previous_threads : {1U, 2U}) {
    CAPTURE(previous_threads);
    const ScratchDirectory directory;
    NodeConfig config = threaded_config(directory.path() + "/data");
    config.ipc = directory.path() + "/ipc";
    config.cluster_node = 1;
    config.cluster_name = "upgraded";
    config.cluster_members = "1=127.0.0.1:7100";
    config.cluster_listen = "127.0.0.1:0";
    config.cluster_bootstrap = true;
    config.cluster_key = directory.path() + "/key";
    REQUIRE(write_text_file(config.cluster_key, std::string(32, 'k'), 0600));
    ReleaseHandover handover = listen_on_all_threads(config, previous_threads);
    std::filesystem::create_hard_link(config.ipc, config.ipc + ".old");
    const auto deadline = std::chrono::steady_clock::now() + std::chrono::seconds(120);
    const std::uint16_t port = must(parse_endpoint(config.resp)).port;
    std::deque<client::ClientSocket> waiting;
    for (int i = 0; i != 32; ++i) waiting.push_back(client::ClientSocket::connect("127.0.0.1", port, deadline).value());

    SystemClock clock;
    const auto node =
        must(Node::open(bank_and_store(), config, clock, std::bind_front(io::make_reactor, config.io), {}, &handover));
    node->start();
    CHECK(std::ranges::count_if(waiting, [&](auto& each) { return answers_ping(each, deadline); }) == 32);
    CHECK(std::filesystem::hard_link_count(config.ipc) == 2);  // A new listener would have replaced the file.
    CHECK(node->stop());
  }
}

TEST_CASE("a configuration that exceeds host memory fails before allocating and leaves no data directory") {
  const ScratchDirectory directory;
  SystemClock clock;
  NodeConfig config = threaded_config(directory.path() + "/made");
  config.executors = 64;
  config.perimeters = 64;
  config.batch_buffers = 1 << 20;
  config.max_batch_bytes = 64 << 20;  // The batch buffers alone would need 64 TiB.
  const auto rejected =
      Node::open(bank_and_store(), config, clock, std::bind_front(io::make_reactor, io::Backend::epoll));
  REQUIRE_FALSE(rejected);
  CHECK(rejected.error().message.find("64 executors and 64 perimeters") != std::string::npos);
  CHECK(rejected.error().message.find("GiB of memory") != std::string::npos);
  CHECK_FALSE(std::filesystem::exists(config.data));
}

TEST_CASE("a journal written under mixed load and snapshots replays to the recorded hashes") {
  const ScratchDirectory directory;
  SystemClock clock;
  serve(threaded_config(directory.path()), clock);
  // The restarted node loads a snapshot and verifies its replay against the first run's hashes. It has one executor on
  // the I/O thread, whose standby takes over often.
  NodeConfig shared = threaded_config(directory.path());
  shared.threads = "shared";
  shared.election_ms = 10;
  shared.executors = 1;
  serve(shared, clock);
  for (const bool own_threads : {true, false}) {
    const auto run = must(replay(directory.path(), 3, own_threads, clock));
    CHECK(run.handlers > 5 * requests_each);
  }
}

}  // namespace lockstep::node_threads_test
