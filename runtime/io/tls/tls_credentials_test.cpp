// SPDX-License-Identifier: Apache-2.0
#include "runtime/io/tls/tls_credentials.hpp"

#include <doctest/doctest.h>
#include <sys/stat.h>

#include <ctime>

#include "base/testing/results.hpp"
#include "journal/testing/scratch_directory.hpp"
#include "runtime/io/testing/test_authority.hpp"

namespace lockstep::tls_credentials_test {

using namespace lockstep::io;
using lockstep::testing::TestAuthority;

/// Requires loading to fail and returns the error message.
std::string rejection(const TlsFiles& files) {
  const auto loaded = must_fail(TlsCredentials::load(files));
  CHECK(loaded.code == ErrorCode::usage);
  return loaded.message;
}

bool contains_text(const std::string& text, const std::string& part) {
  CAPTURE(text);
  return text.find(part) != std::string::npos;
}

TEST_CASE("credentials expire as soon as any certificate in the chain expires") {
  const ScratchDirectory scratch;
  TestAuthority authority(scratch.path(), "authority");
  const auto near = must(TlsCredentials::load(authority.issue("near")));
  CHECK(near.expiry_s() - std::time(nullptr) > 89 * TestAuthority::day_s);
  CHECK(near.expiry_s() - std::time(nullptr) <= 90 * TestAuthority::day_s);
  const auto far = must(TlsCredentials::load(authority.issue("far", 0, 1000 * TestAuthority::day_s)));
  CHECK(far.expiry_s() - std::time(nullptr) <= 365 * TestAuthority::day_s);
}

TEST_CASE("invalid credentials fail to load and the error names the file") {
  const ScratchDirectory scratch;
  TestAuthority authority(scratch.path(), "authority");
  TestAuthority untrusted(scratch.path(), "outsider");
  const TlsFiles good = authority.issue("good");

  const TlsFiles expired = authority.issue("expired", -2 * TestAuthority::day_s, -TestAuthority::day_s);
  CHECK(contains_text(rejection(expired), expired.certificate + ": certificate has expired"));
  CHECK(contains_text(rejection(authority.issue("early", TestAuthority::day_s)), "not yet valid"));
  TlsFiles foreign = untrusted.issue("foreign");
  foreign.authority = good.authority;
  CHECK(contains_text(rejection(foreign), foreign.certificate + ": unable to get"));

  TlsFiles mixed = good;
  mixed.key = authority.issue("other").key;
  CHECK(contains_text(rejection(mixed), "does not match the certificate " + good.certificate));
  TlsFiles swapped = good;
  swapped.certificate = good.key;
  CHECK(contains_text(rejection(swapped), "the certificate " + good.key + ": no start line"));
  for (std::string TlsFiles::* const file : {&TlsFiles::certificate, &TlsFiles::key, &TlsFiles::authority}) {
    TlsFiles missing = good;
    missing.*file += ".not";
    CHECK(contains_text(rejection(missing), missing.*file + ": "));
  }
  ::chmod(good.key.c_str(), 0640);
  CHECK(contains_text(rejection(good), "chmod 600"));
}

}  // namespace lockstep::tls_credentials_test
