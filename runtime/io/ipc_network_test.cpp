// SPDX-License-Identifier: Apache-2.0
#include "runtime/io/ipc_network.hpp"

#include <doctest/doctest.h>
#include <sys/socket.h>

#include "base/testing/results.hpp"
#include "runtime/testing/fake_network.hpp"

namespace lockstep::ipc_network_test {

TEST_CASE("a client wakes a node whose last poll only finished a send") {
  int sockets[2];
  REQUIRE(::socketpair(AF_UNIX, SOCK_STREAM, 0, sockets) == 0);
  const Descriptor node_socket(sockets[0]);
  const Descriptor client_socket(sockets[1]);
  testing::FakeNetwork sockets_below;
  sockets_below.use_real_socket([&] { return node_socket.get(); });
  io::IpcNetwork network(sockets_below);
  must(network.listen({.host = "unused", .is_local = true}));
  const io::ConnectionId id = sockets_below.connect();
  network.set_may_sleep(false);
  REQUIRE(network.poll().size() == 1);
  IpcChannel client = must(IpcChannel::accept(client_socket.get())).value();

  const std::byte frame[8] = {};
  network.send(id, frame);
  network.set_may_sleep(true);
  const auto events = network.poll();
  REQUIRE(events.size() == 1);
  REQUIRE(events[0].kind == io::NetworkEventKind::sent);
  REQUIRE(client.write(frame) == sizeof frame);
  CHECK(client.take_wakeup());
}

}  // namespace lockstep::ipc_network_test
