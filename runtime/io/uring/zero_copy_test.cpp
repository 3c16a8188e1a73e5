// SPDX-License-Identifier: Apache-2.0
#include "runtime/io/uring/zero_copy.hpp"

#include <doctest/doctest.h>

#include <cerrno>

namespace lockstep::zero_copy_test {

using namespace lockstep::io;

TEST_CASE("the host check reports zero-copy send support but passes without it") {
  const Capability works = describe_zero_copy_send(0);
  CHECK(works.good);
  CHECK(works.here == "works");
  CHECK(works.instead.find("plain sends") != std::string::npos);
  const Capability fails = describe_zero_copy_send(EOPNOTSUPP);
  CHECK(fails.good);  // The feature is unused, so its absence is harmless.
  CHECK(fails.here.starts_with("EOPNOTSUPP"));
}

TEST_CASE("the zero-copy receive report distinguishes kernel, permission and interface support") {
  ZeroCopyReceiveTrial trial;
  CHECK(describe_zero_copy_receive(trial).here == "requires Linux 6.15 or newer");
  trial.known = true;
  CHECK(describe_zero_copy_receive(trial).here == "no interface supports it");
  trial.interfaces = {{"lo", EOPNOTSUPP}, {"eth0", EPERM}};
  CHECK(describe_zero_copy_receive(trial).here == "unknown: probing requires CAP_NET_ADMIN");
  trial.interfaces = {{"lo", EOPNOTSUPP}, {"eth0", EOPNOTSUPP}};
  CHECK(describe_zero_copy_receive(trial).here == "no interface supports it");
  trial.interfaces = {{"lo", EOPNOTSUPP}, {"eth0", ERANGE}, {"eth1", ERANGE}};
  CHECK(describe_zero_copy_receive(trial).here == "available on eth0, eth1");
  CHECK(describe_zero_copy_receive(trial).good);
}

TEST_CASE("probing for zero-copy receive never takes over a network interface's receive queue") {
  for (const auto& each : try_zero_copy_receive().interfaces) {
    CAPTURE(each.name);
    CHECK(each.error > 0);
  }
}

TEST_CASE("the zero-copy send probe does not time out") {
  const int error = try_zero_copy_send();
  CAPTURE(error);
  CHECK((error >= 0 && error != ETIME));
}

}  // namespace lockstep::zero_copy_test
