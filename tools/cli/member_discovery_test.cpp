// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/member_discovery.hpp"

#include <doctest/doctest.h>
#include <fmt/format.h>

#include <map>
#include <mutex>
#include <set>

#include "base/text.hpp"

namespace lockstep::member_discovery_test {

/// Three members, which have announced the admin addresses HOST:900N.
struct Network {
  explicit Network(const std::string& host, const std::string& scheme = "") {
    NodeStatus status{.cluster = {.name = "bank", .peers = "0.0.0.0:7100"}};
    for (std::uint64_t node = 1; node <= 3; ++node)
      status.cluster.members.push_back({node, fmt::format("db{}:7100", node), fmt::format("{}:900{}", host, node)});
    for (const NodeStatus::Member& member : status.cluster.members) {
      status.cluster.node = member.node;
      nodes[scheme + member.admin] = status;
    }
  }

  std::string discover(const std::vector<std::string>& texts) {
    std::vector<AdminAddress> named;
    for (const std::string& text : texts) named.push_back(parse_admin_address(text).value());
    const auto read_status = [this](const AdminAddress& at) -> std::optional<NodeStatus> {
      const std::lock_guard lock(mutex);
      asked.insert(at.text());
      return nodes.contains(at.text()) ? std::optional(nodes[at.text()]) : std::nullopt;
    };
    const auto found = discover_members(named, {read_status, has_own_authority, silent});
    return join(found, " ", [](const AdminAddress& at) { return at.text(); });
  }

  std::map<std::string, NodeStatus> nodes;
  std::set<std::string> asked;
  std::mutex mutex;
  bool has_own_authority = false;
  SilentMembers silent = SilentMembers::omit;
};

TEST_CASE("any member leads to the others") {
  Network network("127.0.0.1");
  CHECK(network.discover({"127.0.0.1:9002"}) == "127.0.0.1:9002 127.0.0.1:9001 127.0.0.1:9003");
  CHECK(network.discover({"127.0.0.1:1", "127.0.0.1:9003"}) ==
        "127.0.0.1:1 127.0.0.1:9003 127.0.0.1:9001 127.0.0.1:9002");
}

TEST_CASE("a silent member is listed only on request") {
  Network network("127.0.0.1");
  network.nodes.erase("127.0.0.1:9003");
  CHECK(network.discover({"127.0.0.1:9001"}) == "127.0.0.1:9001 127.0.0.1:9002");
  network.silent = SilentMembers::keep;
  CHECK(network.discover({"127.0.0.1:9001"}) == "127.0.0.1:9001 127.0.0.1:9002 127.0.0.1:9003");
}

TEST_CASE("the address of a load balancer gives way to that of its member") {
  Network network("db", "https://");
  network.nodes["https://bank:9001"] = network.nodes["https://db:9002"];
  CHECK(network.discover({"https://bank:9001"}) == "https://db:9002 https://db:9001 https://db:9003");
}

TEST_CASE("the configured names are preferred to the announced addresses") {
  Network network("10.0.0.1", "https://");
  network.nodes["https://db2:9001"] = network.nodes["https://10.0.0.1:9002"];
  network.nodes["https://10.0.0.1:9001"].cluster.admin_members = {"https://db2:9001"};
  CHECK(network.discover({"https://10.0.0.1:9001"}) == "https://10.0.0.1:9001 https://db2:9001 https://10.0.0.1:9003");
}

TEST_CASE("a discovered address has the public key of the named member, whatever its own node claims") {
  Network network("127.0.0.1");
  for (auto& [address, status] : network.nodes) status.cluster.public_key = "key of " + address;
  AdminAddress named(io::Endpoint{"127.0.0.1", 9001});
  named.is_named = true;

  const auto read_status = [&](const AdminAddress& at) { return std::optional(network.nodes.at(at.text())); };
  const std::vector<AdminAddress> found = discover_members({named}, {read_status});
  REQUIRE(found.size() == 3);
  CHECK(found[0].is_named);
  for (const AdminAddress& at : {found[1], found[2]}) {
    CHECK_FALSE(at.is_named);
    CHECK(at.public_key == "key of 127.0.0.1:9001");
  }
}

TEST_CASE("a node of another cluster is not a member") {
  Network network("127.0.0.1");
  network.nodes["127.0.0.1:9002"].cluster.name = "shop";
  network.nodes["127.0.0.1:9003"].cluster.members[2].address = "other:7100";
  CHECK(network.discover({"127.0.0.1:9001"}) == "127.0.0.1:9001");
}

TEST_CASE("a member with TLS cannot direct a command to an address without it") {
  Network network("127.0.0.1");
  network.nodes["https://db1:9001"] = network.nodes["127.0.0.1:9001"];
  network.nodes["https://db1:9001"].cluster.admin_members = {"http://127.0.0.1:9002"};
  CHECK(network.discover({"https://db1:9001"}) == "https://db1:9001");
  for (const std::string& asked : network.asked) CHECK(asked.starts_with("https://"));
}

TEST_CASE("a node without TLS can direct a command to another host only under the user's own CA") {
  Network network("db", "https://");
  network.nodes["127.0.0.1:9001"] = network.nodes["https://db:9001"];
  network.nodes["127.0.0.1:9001"].cluster.admin_members = {"https://db:9003"};
  CHECK(network.discover({"127.0.0.1:9001"}) == "127.0.0.1:9001");
  CHECK(network.asked == std::set<std::string>{"127.0.0.1:9001"});

  network.has_own_authority = true;
  CHECK(network.discover({"127.0.0.1:9001"}) == "https://db:9001 https://db:9003 https://db:9002");
}

}  // namespace lockstep::member_discovery_test
