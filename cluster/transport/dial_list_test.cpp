// SPDX-License-Identifier: Apache-2.0
#include "cluster/transport/peer_mesh.hpp"

#include <doctest/doctest.h>

#include <map>

namespace lockstep::dial_list_test {

using cluster::DialList;

/// A DialList whose lookups finish only when the test answers them.
struct Fixture {
  void answer(const std::string& host, const std::vector<std::string>& addresses) {
    lookups.at(host).set_value(addresses.empty() ? HostAddresses(fail(ErrorCode::usage, "unknown")) : addresses);
    lookups.erase(host);
  }
  std::string next() {
    const auto at = list.next(now_ns += DialList::lookup_interval_ns);
    return at ? at->text() : at.error().message;
  }

  std::map<std::string, std::promise<HostAddresses>> lookups;
  DialList list{[this](const std::string& host) { return lookups[host].get_future(); }};
  std::int64_t now_ns = 0;
};

TEST_CASE("a peer's name is resolved again on reconnect, and a failed lookup keeps the last address") {
  Fixture peer;
  peer.list.set({{"a", 7}, {"a", 7}});
  CHECK(peer.next() == "cannot resolve a: the name service has not responded");
  peer.answer("a", {});
  CHECK(peer.next() == "unknown");
  peer.answer("a", {"10.0.0.1"});
  CHECK(peer.next() == "10.0.0.1:7");
  peer.answer("a", {"10.0.0.2"});
  CHECK(peer.next() == "10.0.0.2:7");
  peer.answer("a", {});
  peer.list.set({{"a", 7}});
  CHECK(peer.next() == "10.0.0.2:7");
}

TEST_CASE("every address of a peer is tried, despite reordered answers and a lookup that never finishes") {
  Fixture peer;
  peer.list.set({{"slow", 6}, {"a", 7}});
  peer.next();
  peer.answer("a", {"10.0.0.1", "10.0.0.2", "fd00::1"});
  CHECK(peer.next() == "10.0.0.1:7");
  peer.answer("a", {"10.0.0.2", "10.0.0.1", "fd00::1"});
  CHECK(peer.next() == "10.0.0.2:7");
  CHECK(peer.next() == "[fd00::1]:7");
  peer.list.repeat_last();
  CHECK(peer.next() == "[fd00::1]:7");
  CHECK(peer.next() == "10.0.0.2:7");
}

}  // namespace lockstep::dial_list_test
