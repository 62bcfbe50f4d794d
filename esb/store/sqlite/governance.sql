-- Encryption

-- Legal holds

-- The journal's chain

-- Callers and their quotas
