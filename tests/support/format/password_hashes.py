"""Password hashes in the forms of Mosquitto's files."""

from __future__ import annotations

# The first two are from mosquitto_passwd 2.0.11. The third is from libargon2, with Mosquitto's salt and digest sizes.
SHA512 = "$6$kEm5F0x/ws4S9uF/$v5btMp7t6/lMfVClzo4BknI7VlEvEp43bXnzYQeFNRSVfgFkL+aPX9K/EJLgWYXHZTnc1Z3+KCTPW72WXIspGw=="
PBKDF2 = (
    "$7$101$FbvjfycWNdB9Uh3Q$v1kOD0Q6aga3/NcB6nBgITGPZrzWWrS+nnqo3gHIlPGzSpSLlL3s1PZw5tGCOB/csmu6p2Kt8XAH21V+AuF1VQ=="
)
ARGON2 = (
    "$argon2id$v=19$m=64,t=1,p=1$AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1"
    "Njc4OTo7PD0+Pw$qJa5pYj5Y7knSTSdQaqY36zHBZ3F+WaH6ug1Yda+nzwlq5569Bb8eA4ibEpZnJ4NsCjB+NF5DidnwSPRktQfiw"
)
