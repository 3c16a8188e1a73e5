// SPDX-License-Identifier: Apache-2.0
#include "tools/dev/dev_issuer.hpp"

#include <fmt/format.h>
#include <sys/stat.h>
#include <unistd.h>

#include <array>
#include <bit>
#include <cstdlib>
#include <filesystem>
#include <map>

#include "base/clock.hpp"
#include "base/json_text.hpp"
#include "base/text.hpp"
#include "base/text_file.hpp"
#include "runtime/authentication/credentials_file.hpp"
#include "runtime/authentication/signed_token.hpp"
#include "tools/dev/dev_cluster.hpp"

namespace lockstep {
namespace {

constexpr const char* dev_issuer_name = "lockstep-dev";  // Also the audience.
constexpr const char* dev_key_file = "/sign-in.key";

/// Returns the number in `subject`, or else a hash of it. The hash's principal is exact as a JavaScript number.
std::uint64_t dev_user_number(const std::string& subject) {
  if (const auto number = parse_decimal<std::uint64_t>(subject); number && *number <= max_principal_claim)
    return *number;
  constexpr std::uint64_t first_hash = std::uint64_t{1} << 51U;
  return first_hash + std::bit_cast<std::array<std::uint64_t, 4>>(sha256(subject))[0] % first_hash;
}

}  // namespace

Result<std::string> prepare_dev_issuer(const std::string& directory) {
  const std::string jwks = directory + "/jwks.json";
  std::error_code ignored;
  if (!std::filesystem::exists(directory + dev_key_file, ignored) || !std::filesystem::exists(jwks, ignored)) {
    const SigningKey key = LOCKSTEP_TRY(generate_signing_key("ES256"));
    nlohmann::json keys = nlohmann::json::array({parse_json(key.public_jwk)});
    keys[0]["kid"] = "dev";
    LOCKSTEP_TRY(write_text_file(jwks, json_text({{"keys", keys}}) + "\n", 0644));
    LOCKSTEP_TRY(write_text_file(directory + dev_key_file, key.private_jwk + "\n", 0600));
  }
  return fmt::format(
      "clients.jwks = {0}\nclients.token_issuer = \"{1}\"\nclients.token_audience = \"{1}\"\n"
      "clients.token_principal_claim = \"uid\"\n",
      json_text(jwks), dev_issuer_name);
}

Result<std::string> find_dev_issuer() {
  if (const char* const data = std::getenv("DEV_DATA")) return data;
  std::map<std::filesystem::file_time_type, std::string> found;
  std::error_code ignored;
  for (const auto& entry :
       std::filesystem::directory_iterator(std::filesystem::temp_directory_path(ignored), ignored)) {
    const std::string key = entry.path().string() + dev_key_file;
    struct stat about{};
    if (entry.path().filename().string().starts_with(dev_directory_prefix) && ::stat(key.c_str(), &about) == 0 &&
        about.st_uid == ::geteuid())
      found[std::filesystem::last_write_time(key, ignored)] = entry.path();
  }
  if (found.empty())
    return fail(ErrorCode::usage, "cannot find a running `dev --sign-in`; start one, or pass its directory as --data");
  return found.rbegin()->second;
}

Result<DevToken> issue_dev_token(const std::string& directory, const std::string& subject, std::uint32_t expires_in_s) {
  const nlohmann::json key = parse_json_file(directory + dev_key_file);
  if (key.is_discarded())
    return fail(ErrorCode::usage,
                fmt::format("cannot read {}{}; run `dev --sign-in` with this --data first", directory, dev_key_file));
  const std::uint64_t number = dev_user_number(subject);
  const std::int64_t now_s = SystemClock().real_ns() / 1'000'000'000;
  const std::string claims = json_text({{"iss", dev_issuer_name},
                                        {"aud", dev_issuer_name},
                                        {"sub", subject},
                                        {"uid", std::to_string(number)},
                                        {"iat", now_s},
                                        {"exp", now_s + 1 + expires_in_s}});  // now_s is rounded down.
  const std::string token =
      LOCKSTEP_TRY(sign_token(json_text(key), R"({"alg":"ES256","kid":"dev","typ":"JWT"})", claims));
  return DevToken{token, first_user + number};
}

}  // namespace lockstep
