// SPDX-License-Identifier: Apache-2.0
#include "server/node/credential_watcher.hpp"

#include <doctest/doctest.h>

#include <fstream>

#include "base/temporary_directory.hpp"

namespace lockstep::credential_watcher_test {

TEST_CASE("a reload is due once changed credentials have settled, and again after a failure") {
  constexpr std::int64_t second_ns = 1'000'000'000;
  const auto directory = TemporaryDirectory::create("lockstep-test").value();
  NodeConfig config;
  config.tls_certificate = directory.path() + "/tls.crt";
  config.tls_certificate_key = directory.path() + "/tls.key";
  std::ofstream(config.tls_certificate) << "old";
  std::ofstream(config.tls_certificate_key) << "old";
  CredentialWatcher watcher(config);
  CHECK_FALSE(watcher.is_reload_due(1 * second_ns));

  std::ofstream(config.tls_certificate) << "renewed";
  CHECK_FALSE(watcher.is_reload_due(2 * second_ns));
  std::ofstream(config.tls_certificate_key) << "renewed";
  CHECK_FALSE(watcher.is_reload_due(3 * second_ns));
  CHECK(watcher.is_reload_due(4 * second_ns));

  watcher.begin_reload();
  watcher.end_reload(/*has_succeeded=*/false, 4 * second_ns);
  CHECK_FALSE(watcher.is_reload_due(63 * second_ns));
  CHECK(watcher.is_reload_due(64 * second_ns));

  watcher.begin_reload();
  watcher.end_reload(/*has_succeeded=*/true, 64 * second_ns);
  CHECK_FALSE(watcher.is_reload_due(1000 * second_ns));
}

}  // namespace lockstep::credential_watcher_test
