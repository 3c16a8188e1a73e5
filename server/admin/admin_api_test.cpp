// SPDX-License-Identifier: Apache-2.0
#include "server/admin/admin_api.hpp"

#include <doctest/doctest.h>

#include "base/testing/results.hpp"

namespace lockstep::admin_api_test {

using namespace lockstep::cluster;
using Kind = MembershipRequest::Kind;

TEST_CASE("membership requests are parsed from URL parameters") {
  const auto add = must(read_membership_request("add", {{"node", "4"}, {"address", "10.0.0.4:7100"}}));
  CHECK(add.kind == Kind::add);
  CHECK(add.node == 4);
  CHECK(add.address == "10.0.0.4:7100");
  CHECK(must(read_membership_request("remove", {{"node", "2"}, {"below_three", "yes"}})).below_three);
  CHECK(read_membership_request("transfer", {})->node == 0);
  CHECK(read_membership_request("transfer", {{"to", "3"}})->node == 3);
}

TEST_CASE("invalid membership requests are rejected") {
  CHECK_FALSE(read_membership_request("drop", {{"node", "4"}}));
  CHECK_FALSE(read_membership_request("remove", {}));
  for (const char* node : {"", "0", "64", "-1", "04", "4x"}) {
    CAPTURE(node);
    CHECK_FALSE(read_membership_request("remove", {{"node", node}}));
  }
  CHECK_FALSE(read_membership_request("promote", {{"node", "4"}, {"address", "10.0.0.4:7100"}}));
  CHECK_FALSE(read_membership_request("promote", {{"node", "4"}, {"below_three", "yes"}}));
  CHECK_FALSE(read_membership_request("remove", {{"node", "4"}, {"below_three", "no"}}));
  CHECK_FALSE(read_membership_request("transfer", {{"node", "4"}}));
}

TEST_CASE("a pending request is reported as waiting and blocks further changes") {
  MembershipChanger changer(1);
  CHECK(handle_membership_request(changer, "", {}, {}).find(R"("outcome":"unknown")") != std::string::npos);
  CHECK(handle_membership_request(changer, "promote", {{"node", "0"}}, {}).find(R"("outcome":"rejected")") !=
        std::string::npos);
  CHECK(handle_membership_request(changer, "promote", {{"node", "4"}}, {}).find(R"("change":1,)") != std::string::npos);
  CHECK(handle_membership_request(changer, "", {}, {}).find(R"("outcome":"waiting")") != std::string::npos);
  CHECK(handle_membership_request(changer, "remove", {{"node", "4"}}, {}).find("change is in progress") !=
        std::string::npos);
}

}  // namespace lockstep::admin_api_test
