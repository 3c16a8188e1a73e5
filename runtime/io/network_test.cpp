// SPDX-License-Identifier: Apache-2.0
#include "runtime/io/network.hpp"

#include <sys/socket.h>

#include <algorithm>
#include <atomic>
#include <cerrno>
#include <random>
#include <thread>

#include "base/testing/results.hpp"
#include "base/testing/skip.hpp"
#include "runtime/io/testing/test_support.hpp"

namespace lockstep::network_test {

using namespace lockstep::io;
using namespace lockstep::io::test;

/// Echo server with one send in flight per connection.
struct Echo {
  explicit Echo(Server& s) : server(s) {
    server.on_event = [this](const NetworkEvent& event) {
      Stream& stream = streams[event.connection];
      if (event.kind == NetworkEventKind::received) {
        stream.waiting.append_range(event.data);
      } else if (event.kind == NetworkEventKind::sent) {
        stream.sending.clear();
      } else if (event.kind == NetworkEventKind::closed) {
        streams.erase(event.connection);
        return;
      }
      if (!stream.sending.empty() || stream.waiting.empty()) return;
      stream.sending.swap(stream.waiting);
      server.send(event.connection, stream.sending);
    };
  }

  struct Stream {
    std::vector<std::byte> waiting, sending;
  };
  Server& server;
  std::map<ConnectionId, Stream> streams;
};

/// Runs client threads that each send `bytes` bytes in random chunks. Returns how many received a correct echo.
int echo_clients(Server& server, int clients, std::size_t bytes, std::size_t largest_piece) {
  Echo echo(server);
  std::atomic<int> right{0};
  std::vector<std::thread> threads;
  threads.reserve(static_cast<std::size_t>(clients));
  for (int c = 0; c < clients; ++c) {
    threads.emplace_back([&, c] {
      const Descriptor socket = connect_to(server.port());
      const auto sent = pattern(bytes, static_cast<std::uint64_t>(c));
      std::thread writer([&] {
        std::mt19937 random(static_cast<unsigned>(c));
        for (std::span<const std::byte> rest(sent); !rest.empty();) {
          const std::size_t piece = std::min<std::size_t>(rest.size(), 1 + random() % largest_piece);
          send_all(socket.get(), rest.first(piece));
          rest = rest.subspan(piece);
        }
      });
      if (receive_exactly(socket.get(), sent.size()) == sent) ++right;
      writer.join();
    });
  }
  server.until([&] { return server.closes == static_cast<std::size_t>(clients); });
  for (std::thread& thread : threads) thread.join();
  return right;
}

TEST_CASE("random chunks on several connections are echoed intact and in order") {
  on_each_backend([](Backend backend) {
    Server server(backend);
    CHECK(echo_clients(server, 5, 200'000, 50'000) == 5);
    CHECK(server.accepted.size() == 5);
    for (const auto& [id, error] : server.closed_error) CHECK(error == 0);
  });
}

TEST_CASE("four small buffers are enough for several busy connections") {
  on_each_backend([](Backend backend) {
    Server server(backend, {.receive_buffers = 4, .receive_buffer_bytes = 256});
    CHECK(echo_clients(server, 4, 15'000, 4'000) == 4);
  });
}

TEST_CASE("connections that end together are closed over several polls") {
  if (!make_reactor(Backend::uring)) return report_skip("io_uring is unavailable");
  constexpr std::size_t count = 300;
  Server server(Backend::uring);
  std::vector<Descriptor> sockets;
  while (sockets.size() != count) {
    sockets.push_back(connect_to(server.port()));
    static_cast<void>(server.accept());
  }
  sockets.clear();
  std::size_t closes_before = 0;
  server.until([&] {
    REQUIRE(server.closes - closes_before <= 64);
    closes_before = server.closes;
    return server.closes == count;
  });
}

TEST_CASE("running out of receive buffers loses no data") {
  on_each_backend([](Backend backend) {
    Server server(backend, {.receive_buffers = 4, .receive_buffer_bytes = 256});
    const Descriptor socket = connect_to(server.port());
    const ConnectionId id = server.accept();
    const auto bytes = pattern(40'000, 1);
    std::thread writer([&] { send_all(socket.get(), bytes); });
    while (server.reactor().counters().buffer_shortages == 0) server.reactor().run_once();
    server.until([&] {
      for (int i = 0; i < 5; ++i) server.reactor().run_once();
      return server.received[id].size() == bytes.size();
    });
    writer.join();
    CHECK(server.received[id] == bytes);
  });
}

TEST_CASE("completion queue overflow loses no data") {
  // On overflow, the kernel ends a multishot receive with a completion that has data but no IORING_CQE_F_MORE.
  if (!make_reactor(Backend::uring)) return report_skip("io_uring is unavailable");
  Server server(Backend::uring, {.receive_buffer_bytes = 64, .submission_entries = 4, .completion_entries = 8});
  CHECK(echo_clients(server, 4, 30'000, 5'000) == 4);
  const ReactorCounters counters = server.reactor().counters();
  CHECK(counters.queue_overflows > 0);
  CHECK(counters.receives_rearmed > counters.buffer_shortages);
}

TEST_CASE("pausing a connection stops delivery and blocks the sender without data loss") {
  on_each_backend([](Backend backend) {
    // If the reactor could take several MiB before the pause, its buffers and the kernel's might hold all bytes.
    Server server(backend, {.receive_buffers = 32});
    const Descriptor socket = connect_to(server.port());
    const ConnectionId id = server.accept();
    const auto bytes = pattern(12 << 20, 2);
    std::atomic<std::size_t> sent{0};
    std::thread writer([&] {
      for (std::span<const std::byte> rest(bytes); !rest.empty();) {
        const std::size_t piece = std::min<std::size_t>(rest.size(), 64 << 10);
        send_all(socket.get(), rest.first(piece));
        rest = rest.subspan(piece);
        sent += piece;
      }
    });
    server.until([&] { return received_bytes(server) > 0; });
    server.network().pause(id);
    const std::size_t before = received_bytes(server);
    server.settle(50);
    CHECK(received_bytes(server) == before);
    CHECK(sent < bytes.size());
    server.network().resume(id);
    server.until([&] { return received_bytes(server) == bytes.size(); });
    writer.join();
    CHECK(server.received[id] == bytes);
  });
}

TEST_CASE("random pauses and resumes keep the stream intact") {
  on_each_backend([](Backend backend) {
    Server server(backend, {.receive_buffers = 16, .receive_buffer_bytes = 1024});
    const Descriptor socket = connect_to(server.port());
    const ConnectionId id = server.accept();
    const auto bytes = pattern(256 << 10, 3);
    std::thread writer([&] { send_all(socket.get(), bytes); });
    std::mt19937 random(4);
    bool paused = false;
    server.until([&] {
      // Sometimes let events queue up first, to check that a pause holds them back too.
      if (random() % 2 == 0) server.reactor().run_once();
      const std::size_t before = server.received[id].size();
      if (random() % 3 == 0) {
        paused ? server.network().resume(id) : server.network().pause(id);
        paused = !paused;
      }
      if (paused) {
        server.step();
        CHECK(server.received[id].size() == before);
      }
      return server.received[id].size() == bytes.size();
    });
    writer.join();
    CHECK(server.received[id] == bytes);
  });
}

TEST_CASE("if the peer closes a paused connection, its pending data is delivered before the `closed` event") {
  on_each_backend([](Backend backend) {
    Server server(backend);
    Descriptor socket = connect_to(server.port());
    const ConnectionId id = server.accept();
    const auto bytes = pattern(1000, 5);
    send_all(socket.get(), bytes);
    while (server.reactor().run_once() == 0) server.reactor().wait(10'000'000);
    server.network().pause(id);
    socket.reset();
    server.settle(20);
    CHECK(server.received[id].empty());
    CHECK(server.closes == 0);
    server.network().resume(id);
    server.until([&] { return server.closes == 1; });
    CHECK(server.received[id] == bytes);
    CHECK(server.closed_error[id] == 0);
  });
}

TEST_CASE("a large send to a slow reader reports `sent` once, on completion") {
  on_each_backend([](Backend backend) {
    Server server(backend);
    const Descriptor socket = connect_to(server.port());
    const ConnectionId id = server.accept();
    const auto bytes = pattern(8 << 20, 6);
    server.send(id, bytes);
    server.settle(20);
    CHECK(server.sent[id] == 0);
    std::vector<std::byte> got;
    std::thread reader([&] { got = receive_exactly(socket.get(), bytes.size()); });
    server.until([&] { return server.sent[id] == 1; });
    reader.join();
    CHECK(got == bytes);
    server.settle(5);
    CHECK(server.sent[id] == 1);
  });
}

TEST_CASE("an outbound connection sends and receives") {
  on_each_backend([](Backend backend) {
    Server server(backend);
    auto reactor = must(make_reactor(backend));
    Network& network = reactor->network();
    const auto id = must(network.connect({.host = "127.0.0.1", .port = server.port()}));
    const auto request = pattern(5000, 1);
    bool connected = false;
    std::vector<std::byte> echoed;
    bool ended = false;
    Echo echo(server);
    server.until([&] {
      reactor->run_once();
      for (const NetworkEvent& event : network.poll()) {
        CHECK(event.connection == id);
        if (event.kind == NetworkEventKind::connected) {
          connected = true;
          network.send(id, request);
        }
        if (event.kind == NetworkEventKind::received) echoed.append_range(event.data);
        if (event.kind == NetworkEventKind::closed) ended = true;
      }
      if (echoed.size() == request.size()) network.close(id);
      return ended;
    });
    CHECK(connected);
    CHECK(echoed == request);
  });
}

TEST_CASE("a failed connect reports its error") {
  on_each_backend([](Backend backend) {
    std::uint16_t unused_port = 0;
    {
      Server server(backend);
      unused_port = server.port();
    }
    auto reactor = must(make_reactor(backend));
    Network& network = reactor->network();
    const auto id = network.connect({.host = "127.0.0.1", .port = unused_port});
    int error = 0;
    for (int iteration = 0; id && iteration < 10'000 && error == 0; ++iteration) {
      reactor->run_once();
      for (const NetworkEvent& event : network.poll()) {
        CHECK(event.kind == NetworkEventKind::closed);
        error = event.error;
      }
      reactor->wait(1'000'000);
    }
    CHECK(error == ECONNREFUSED);
    CHECK(network.connect({.host = "a name", .port = 1}).error().message.find("numeric") != std::string::npos);
  });
}

TEST_CASE("a paused connection cannot hold all receive buffers") {
  on_each_backend([](Backend backend) {
    Server server(backend, {.receive_buffer_bytes = 64});
    const Descriptor flooding = connect_to(server.port());
    const ConnectionId paused = server.accept();
    const auto bytes = pattern(40'000, 7);
    server.network().pause(paused);
    server.settle(2);
    send_all(flooding.get(), bytes);
    for (int i = 0; i != 50; ++i) {  // With io_uring, each resume() lets some data in before pause() takes effect.
      server.network().resume(paused);
      server.network().pause(paused);
      server.step();
    }
    const Descriptor socket = connect_to(server.port());
    const ConnectionId other = server.accept();
    CHECK(server.network().endpoints(other).local.port == server.port());
    send_all(socket.get(), bytes);
    server.until([&] { return server.received[other] == bytes; });
    server.network().resume(paused);
    server.until([&] { return server.received[paused] == bytes; });
  });
}

TEST_CASE("try_send takes what fits without blocking, and send continues after it") {
  on_each_backend([](Backend backend) {
    Server server(backend);
    const Descriptor client = connect_to(server.port());
    const ConnectionId id = server.accept();
    const int buffer_bytes = 128 << 10;
    REQUIRE(::setsockopt(server.network().socket_of(id), SOL_SOCKET, SO_SNDBUF, &buffer_bytes, sizeof(int)) == 0);
    REQUIRE(::setsockopt(client.get(), SOL_SOCKET, SO_RCVBUF, &buffer_bytes, sizeof(int)) == 0);
    const auto data = pattern(2 << 20, 1);
    const std::span<const std::byte> all(data);
    const std::size_t taken = server.network().try_send(id, {all.first(100), all.subspan(100)});
    CHECK(taken > 100);
    REQUIRE(taken < all.size());
    server.send(id, all.subspan(taken));
    std::vector<std::byte> received;
    std::thread reader([&] { received = receive_exactly(client.get(), all.size()); });
    server.until([&] { return server.sent[id] == 1; });
    reader.join();
    CHECK(received == data);
    server.network().close(id);
    CHECK(server.network().try_send(id, {all, all}) == 0);
  });
}

}  // namespace lockstep::network_test
