// SPDX-License-Identifier: Apache-2.0
// Lifecycle tests for connections and listeners. See network_test.cpp for data transfer.
#include <sys/socket.h>

#include <atomic>
#include <cerrno>
#include <chrono>
#include <set>
#include <thread>

#include "base/clock.hpp"
#include "base/testing/results.hpp"
#include "runtime/io/sockets.hpp"
#include "runtime/io/testing/test_support.hpp"

namespace lockstep::connection_test {

using namespace lockstep::io;
using namespace lockstep::io::test;

TEST_CASE("a dialed connection has TCP keepalive, because a forwarding follower may have nothing to send on it") {
  const DialingSocket dialer = must(open_dialer({"127.0.0.1", 1}, 0));
  int is_enabled = 0;
  socklen_t length = sizeof is_enabled;
  REQUIRE(::getsockopt(dialer.socket.get(), SOL_SOCKET, SO_KEEPALIVE, &is_enabled, &length) == 0);
  CHECK(is_enabled == 1);
}

TEST_CASE("a peer reset during a send reports one `closed` and no `sent`") {
  on_each_backend([](Backend backend) {
    Server server(backend);
    Descriptor socket = connect_to(server.port());
    const ConnectionId id = server.accept();
    const auto bytes = pattern(8 << 20, 7);
    server.send(id, bytes);
    server.settle(5);
    reset_connection(socket);
    server.until([&] { return server.closes == 1; });
    server.settle(5);
    CHECK(server.closes == 1);
    CHECK(server.sent[id] == 0);
  });
}

TEST_CASE("after close() on a busy connection, the only further event is `closed`") {
  on_each_backend([](Backend backend) {
    Server server(backend);
    const std::size_t descriptors = open_descriptors();
    {
      const Descriptor socket = connect_to(server.port());
      const ConnectionId id = server.accept();
      std::atomic<bool> stop{false};
      std::thread writer([&] {
        const auto chunk = pattern(1000, 8);
        while (!stop && ::send(socket.get(), chunk.data(), chunk.size(), MSG_NOSIGNAL) > 0) {
        }
      });
      server.until([&] { return received_bytes(server) > 10'000; });
      const auto bytes = pattern(8 << 20, 9);
      server.send(id, bytes);
      server.reactor().run_once();
      const std::size_t before = received_bytes(server);
      server.network().close(id);
      server.network().close(id);
      server.until([&] { return server.closes == 1; });
      CHECK(received_bytes(server) == before);
      CHECK(server.sent[id] == 0);
      CHECK(server.closed_error[id] == 0);
      stop = true;
      ::shutdown(socket.get(), SHUT_RDWR);
      writer.join();
    }
    CHECK(open_descriptors() == descriptors);
  });
}

TEST_CASE("connection ids are never reused and stale ids are ignored") {
  on_each_backend([](Backend backend) {
    Server server(backend);
    std::set<ConnectionId> ids;
    std::set<std::uint32_t> slots;
    const auto bytes = pattern(10, 10);
    for (std::size_t i = 0; i < 100; ++i) {
      Descriptor socket = connect_to(server.port());
      const ConnectionId id = server.accept();
      ids.insert(id);
      slots.insert(static_cast<std::uint32_t>(id));
      // On even iterations, both sides close simultaneously.
      if (i % 2 == 0) server.network().close(id);
      socket.reset();
      server.until([&] { return server.closes == i + 1; });
      server.network().pause(id);
      server.network().resume(id);
      server.send(id, bytes);
      server.network().close(id);
    }
    server.settle(5);
    CHECK(ids.size() == 100);
    CHECK(slots.size() < 10);
    CHECK(server.closes == 100);
    CHECK(!ids.contains(ConnectionId::none));
    server.network().close(ConnectionId::none);
    server.network().close(ConnectionId{std::uint64_t{1} << 32 | 4'000'000});
  });
}

TEST_CASE("new connections are closed immediately while max_connections are open") {
  on_each_backend([](Backend backend) {
    Server server(backend, {.max_connections = 2});
    Descriptor first = connect_to(server.port());
    const Descriptor second = connect_to(server.port());
    [[maybe_unused]] const ConnectionId kept = server.accept();
    [[maybe_unused]] const ConnectionId other = server.accept();
    const Descriptor third = connect_to(server.port());
    server.until([&] { return server.reactor().counters().rejected_connections == 1; });
    CHECK(receive_exactly(third.get(), 1).empty());
    first.reset();
    server.until([&] { return server.closes == 1; });
    const Descriptor fourth = connect_to(server.port());
    server.accept();
    CHECK(server.accepted.size() == 3);
  });
}

TEST_CASE("a listener backs off while file descriptors are exhausted") {
  on_each_backend([](Backend backend) {
    Server server(backend);
    const Descriptor socket(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
    connect_socket(socket.get(), server.port());
    // UBSan needs a file descriptor the first time it checks a type, so use these types before lowering the file limit.
    Server(backend).step();
    [[maybe_unused]] const std::int64_t now_ns = SystemClock().steady_ns();
    // Make accept fail by lowering the open-file limit to the lowest free descriptor. Do so before polling, because
    // io_uring reads the limit when the accept is submitted.
    LowerLimit limit(RLIMIT_NOFILE, static_cast<rlim_t>(Descriptor(::dup(socket.get())).get()));
    server.until([&] { return server.reactor().counters().accept_pauses == 1; });
    const auto since = std::chrono::steady_clock::now();
    for (int i = 0; i < 20; ++i) server.step();
    // Accept attempts must be at least 100 ms apart.
    const auto rests = (std::chrono::steady_clock::now() - since) / std::chrono::milliseconds(100);
    CHECK(server.reactor().counters().accept_pauses <= 2 + static_cast<std::uint64_t>(rests));
    const std::uint64_t per_attempt = backend == Backend::uring ? accepts_per_poll : 1;
    CHECK(server.reactor().counters().completions == per_attempt * server.reactor().counters().accept_pauses);
    CHECK(server.accepted.empty());
    limit.restore();
    server.accept();
  });
}

TEST_CASE("stop_listening() rejects new connections and keeps existing ones") {
  on_each_backend([](Backend backend) {
    Server server(backend);
    const std::size_t descriptors = open_descriptors();
    const Descriptor socket = connect_to(server.port());
    const ConnectionId id = server.accept();
    server.network().stop_listening();
    server.network().stop_listening();
    server.settle(5);
    CHECK(open_descriptors() == descriptors + 1);  // +2 for the connection's two sockets, -1 for the listener.
    const Descriptor late(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
    CHECK(!try_connect(late.get(), server.port()));
    send_all(socket.get(), pattern(10, 11));
    server.until([&] { return server.received[id].size() == 10; });
    CHECK(server.accepted.size() == 1);
  });
}

TEST_CASE("an `accepted` event identifies its listener") {
  on_each_backend([](Backend backend) {
    Server server(backend);
    const auto second = must(server.network().listen({}));
    std::vector<std::uint32_t> listeners;
    server.on_event = [&](const NetworkEvent& event) { listeners.push_back(event.listener); };
    const Descriptor a = connect_to(second.port);
    server.accept();
    const Descriptor b = connect_to(server.port());
    server.accept();
    CHECK(listeners == std::vector<std::uint32_t>{1, 0});
  });
}

TEST_CASE("a reset on a paused connection does not cause busy polling") {
  on_each_backend([](Backend backend) {
    Server server(backend);
    const Descriptor idle = connect_to(server.port());
    server.accept();
    Descriptor broken = connect_to(server.port());
    const ConnectionId id = server.accept();
    server.network().pause(id);
    server.settle(5);
    reset_connection(broken);
    server.settle(5);
    const ReactorCounters before = server.reactor().counters();
    for (int i = 0; i < 3; ++i) {
      server.reactor().wait(5'000'000);
      CHECK(server.reactor().run_once() == 0);
    }
    const ReactorCounters after = server.reactor().counters();
    CHECK(after.sleeps - before.sleeps == 3);
    CHECK(after.enters - before.enters <= 6);
    server.network().resume(id);
    server.until([&] { return server.closes == 1; });
    CHECK(server.closed_error[id] == ECONNRESET);
  });
}

TEST_CASE("destroying a busy reactor leaks no descriptors") {
  on_each_backend([](Backend backend) {
    const std::size_t descriptors = open_descriptors();
    const auto bytes = pattern(8 << 20, 12);
    {
      std::vector<Descriptor> peers;
      Server server(backend);
      for (int i = 0; i < 5; ++i) {
        peers.push_back(connect_to(server.port()));
        server.send(server.accept(), bytes);
      }
      server.settle(2);
    }
    // The descriptors must be closed by now, even though the kernel may still be cancelling their I/O.
    CHECK(open_descriptors() == descriptors);
  });
}

TEST_CASE("a listen error names the address and the cause") {
  const auto reactor = reactor_of(Backend::epoll);
  Network& network = reactor->network();
  check_error(network.listen({"203.0.113.7", 0}), ErrorCode::unsupported, "203.0.113.7:0: EADDRNOTAVAIL");
  // The host name is too long, so it fails without a DNS query.
  CHECK(!network.listen({std::string(300, 'x'), 1}));
  const auto six = network.listen({"::1", 0});
  CHECK((six.has_value() || six.error().message.find("::1") != std::string::npos));  // IPv6 may be unavailable.

  const auto first = must(network.listen({}));
  check_error(network.listen(first), ErrorCode::busy, first.text() + ": EADDRINUSE");
}

}  // namespace lockstep::connection_test
