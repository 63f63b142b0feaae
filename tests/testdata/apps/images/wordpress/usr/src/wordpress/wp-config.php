<?php
foreach (['HOST' => 'mysql', 'NAME' => 'wordpress', 'USER' => 'root', 'PASSWORD' => ''] as $key => $default) {
    define("DB_$key", getenv("WORDPRESS_DB_$key") ?: $default);
}
define('WP_HTTP_BLOCK_EXTERNAL', true);
define('DISABLE_WP_CRON', true);
define('WP_CONTENT_DIR', __DIR__ . '/wp-content');
$table_prefix = 'wp_';
require_once ABSPATH . 'wp-settings.php';
